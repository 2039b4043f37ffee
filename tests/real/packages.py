"""Install real clients from npm: `python -m tests.real.packages FOLDER [CLIENT...] [CODEX=VERSION...]`."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

PACKAGES = {
    "claude": "@anthropic-ai/claude-code",
    "codex": "@openai/codex",
    "opencode": "@opencode/cli",
    "pi": "@earendil-works/pi-coding-agent",
    "copilot": "@github/copilot",
    "qwen": "@qwen-code/qwen-code",
    "gemini": "@google/gemini-cli",
    "claude-acp": "@agentclientprotocol/claude-agent-acp",
    "codex-acp": "@agentclientprotocol/codex-acp",
}


def numbers(version):
    return [int(part) for part in version.split(".")]


def check_node(folder, clients):
    """Exit if Node.js is older than an installed client requires. npm only warns about that."""
    node = subprocess.check_output(["node", "--print", "process.versions.node"], text=True).strip()
    required = []
    for client in clients:
        manifest = json.loads(Path(folder, "node_modules", PACKAGES[client], "package.json").read_text())
        oldest = re.search(r"\d+(\.\d+)*", manifest.get("engines", {}).get("node", ""))
        if oldest and numbers(node) < numbers(oldest[0]):
            required.append(f"{client} needs {oldest[0]}")
    if required:
        sys.exit(
            f"Node.js {node} is too old: {', '.join(required)}.\n"
            "Put a newer one on the PATH, or select other clients with CLIENT=."
        )


def main(folder, *arguments):
    versions = dict(one.split("=", 1) for one in arguments if "=" in one)
    clients = [one for one in arguments if "=" not in one] or list(PACKAGES)
    if unknown := [one for one in clients if one not in PACKAGES]:
        sys.exit(f"Unknown client: {' '.join(unknown)}. Choose from: {' '.join(PACKAGES)}")
    if not shutil.which("npm"):
        sys.exit("npm is not on the PATH. Install Node.js 26 or later.")
    packages = [f"{PACKAGES[one]}@{versions.get(one.upper().replace('-', '_')) or 'latest'}" for one in clients]
    npm = ["npm", "--prefix", folder, "--no-audit", "--no-fund", "--loglevel", "error"]
    if failed := subprocess.call([*npm, "install", *packages]):
        sys.exit(failed)
    subprocess.call([*npm, "list", "--depth", "0", *(PACKAGES[one] for one in clients)])
    check_node(folder, clients)


if __name__ == "__main__":
    main(*sys.argv[1:])

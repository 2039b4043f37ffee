"""Which parts of an included file or of a variable count as secrets."""

import json

from fleettrio.runs.git.secret_values import secret_values, values_of_files, values_of_variable

A = "q8Zr-41xWm0pLk"
ODD = "Xk9#mQ2$vL7@pR4!wZ"
KEY = "MIIEvQIBADANBgkqhkiG9w0BAQEFAASC"
END = "c2VjcmV0IGtleSBsaW5lcw=="
PEM = f"-----BEGIN PRIVATE KEY-----\n{KEY}\n{END}\n-----END PRIVATE KEY-----\n"
EXACT = {
    f"SECRET_KEY_BASE={A}": {A},
    f"\ufeffDB_PASS={ODD}\r\n": {ODD},
    f"export DB_PASSWORD='{ODD}' # see 'the-other-file'": {ODD},
    f"MYSQL_PWD={A} # for the staging-2 host": {A},
    f'A="{A}"\n# OLD={ODD}': {A, ODD},
    f'KEY="{PEM}"': {KEY, END},
    f'{{"a-long-name-1":"{A}","list":["{ODD}"],"n":1}}': {A, ODD},
    f"production_database:\n  password: {A}\n  list:\n    - {ODD}\n  key: |\n    {KEY}": {A, ODD, KEY},
    f"database: {{user_name_long: app, pw: {A}}}": {A},
    f'[tool.service-1]\ntokens = [\n  "{A}",\n]\nkey = """\n{KEY}\n"""': {A, KEY},
    f"[default-profile]\nkey = {A} ; old\n; not-a-secret-1": {A},
    f"//registry.npmjs.org/:_authToken={A}": {A},
    f"machine api.example.test login ann password {ODD}": {ODD},
    f"<settings-file>\n<password>{A}</password>\n</settings-file>": {A},
    "PASSPHRASE='correct horse'": {"correct horse"},
    PEM: {KEY, END},
    f"{ODD}\n": {ODD},
    f"URL=postgres://app:{A}@db/shop": {A, f"postgres://app:{A}@db/shop"},
    f"https://{A}@example.test/x?token={KEY}": {A, KEY},
    "URL=https://example.test:8443/a/b\nhttps://example.test/path": set(),
    "A_LONG_VARIABLE_NAME=\nANOTHER_NAME_2=short-1\nMODE=developmentmode\nCOPY=${ANOTHER_NAME_2}": set(),
    "# Note: copy this-file-1 to the server\n#!/usr/bin/env-bash": set(),
}
AMONG = {
    f"db.example.test:5432:shop:app:{A}": {A},
    json.dumps({"private_key": PEM}, indent=2): {KEY, END},
    json.dumps({"a": 'quote"back\\slash'}): {'quote"back\\slash'},
    "URL=amqp://app:p%40ss-word-1234@broker": {"p@ss-word-1234"},
    f'DB="Server=db;Password={A};Pooling=true"': {A},
    f"Authorization: Bearer {A}": {A},
}
NAMED = f"""
DB_PASSWORD=hunter2x9
PGPASSWORD=tulips
PASSWORD_DB=tulips
MYSQL_PWD=482913
SMTP_PASS=qwertzuiopasdfgh
KEY=sunshine
STRIPE_KEY=sunshine
apiKey=sunshine
GITHUB_TOKEN=made-up-token
CLIENT_SECRET=correct-horse-battery
PASSWORD=$ecret99
REDIS_AUTH=tulips77
SLACK_WEBHOOK_URL=https://chat.example.test/services/shop
ALERTS=https://hooks.example.test/services/T01/Zx81kLmQw92hTy7
ANY=ghp_{"a1" * 18}
""".strip().splitlines()
ORDINARY = """
PASSWORD=tulip
POSTGRES_PASSWORD=postgres
SECRET_KEY=changeme
API_KEY=your-api-key-here
API_KEY=${OTHER_API_KEY}
NODE_ENV=development
PORT=543210
TOKEN_TTL=604800
MAX_THINKING_TOKENS=131072
TOKENIZERS_PARALLELISM=disabled
KEY_ALGORITHM=ed25519
SSH_AUTH_SOCK=/tmp/ssh-Xq81Lm/agent.123
PWD=/home/ann
SSH_KEY=~/.ssh/id_rsa
GOOGLE_APPLICATION_CREDENTIALS=keys/account.json
UPLOADS=storage/uploads/images
GIT_CONFIG_KEY_0=safe.directory
PYTHON_KEYRING_BACKEND=keyring.backends.null.Keyring
TOKEN_URL=https://login.example.test/oauth/token
WEBHOOK_URL=http://localhost:3000/hook
CALLBACK=https://shop.example.test/webhooks/orders
DATABASE_URL=postgres://postgres:postgres@localhost:5432/shop
REDIS_ADDR=localhost:6379
DB_NAME=shop_development
AWS_REGION=eu-central-1
""".strip().splitlines()


def values(text):
    return {value.decode() for value in secret_values(text.encode())}


def test_values_and_key_lines_are_secrets_and_names_are_not():
    assert {text: values(text) for text in EXACT} == EXACT


def test_a_secret_within_a_value_counts_by_itself():
    assert {text: values(text) & parts for text, parts in AMONG.items()} == AMONG


def in_file_and_variable(line):
    return values(line), {value.decode() for value in values_of_variable(*line.split("=", 1))}


def test_a_telling_name_or_form_makes_a_secret_from_six_characters():
    assert [line for line in NAMED if in_file_and_variable(line) != ({line.partition("=")[2]},) * 2] == []


def test_defaults_paths_ports_and_plain_urls_are_no_secrets():
    assert [line for line in ORDINARY if any(in_file_and_variable(line))] == []


def test_only_in_a_file_does_a_long_value_need_no_telling_name():
    assert in_file_and_variable(f"BUILD={A}") == ({A}, set())


def test_large_and_binary_files_add_only_their_credentials(tmp_path):
    rows = "".join(f"2024-01-01,{n:09}\n" for n in range(20_000))
    for name, text in {"small": f"A={A}", "large": f"{rows}TOKEN={ODD}\n", "binary": f"\0\n{KEY}\n"}.items():
        (tmp_path / name).write_text(text)
    assert values_of_files(tmp_path.iterdir()) == {A.encode(), ODD.encode()}

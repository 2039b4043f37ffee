"""Which parts of an included file or of a variable count as secrets."""

import json
import random
import string

from fleettrio.git.likely_secrets import is_secret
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
    f"TOKEN=Bearer {A}": {A, f"Bearer {A}"},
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
    json.dumps({"password": 'quote"back\\slash'}): {'quote"back\\slash'},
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
DB_PASSWORD=plum_tree_ladder
DB_PASSWORD=plum@tree.test
DB_PASSWORD=open-your-mind-7
DB_PASSWORD=xxxplumtree99
HASH_SALT=plum-tree-ladder
SIGNING_KEY={"c0ffee19" * 5}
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
TABLE=customer_orders
TABLE=CustomerOrders2024
FEATURES=search,export,import
SCHEDULE="0 3 * * MON-FRI"
CODECS=h264,h265,av1,vp9
PLATFORMS=["amd64","arm64"]
LOCALES=en-US,zh-CN,pt-BR
TITLE="Shop & Co. (staging)"
COLLATION=utf8mb4_0900_ai_ci
CIPHER=TLS_AES_128_GCM_SHA256
TARGET=x86_64-unknown-linux-gnu
LLM=Qwen2.5-Coder-32B-Instruct
SINCE=2024-01-01T00:00:00Z
STAMP=%Y-%m-%dT%H:%M:%S%z
SLUG=^[a-z0-9_-]{3,16}$
JAVA_OPTS="-Xmx512m -XX:+UseG1GC"
CHANNEL=123456789012345679
SENDER=ann.b42@shop2.example.test
PASSWORD_RESET_TABLE=password_resets
TOKEN_LIFETIME=1h30m15s
SONAR_PROJECT_KEY=shop-backend
GPG_KEY=A035C8C19219BA821ECEA86B64E628F8D684696D
DATABASE_URL=postgres://shopapp:shopapp@localhost/shop
""".strip().splitlines()
PLACEHOLDERS = [
    *(f"ghp_{filler * 36}" for filler in "xX0*"),
    *("sk-ant-api03-xxxx", "sk-...", "sk-or-", "sk_test_1234567890abcdef", "AKIAIOSFODNN7EXAMPLE"),
    *(
        "your-api-key-here",
        "YOUR_STRIPE_KEY",
        "sk-lf-your-secret-key",
        "yourApiKey",
        "your-ak",
        "paste the token from Slack",
    ),
    *("changeme", "CHANGE_ME_IN_PRODUCTION", "replace-with-mail-password", "placeholder-123", "SomeRandomString"),
    *("<token>", "<the access token>", "[API-KEY]", "Bearer <token>", "${env.TOKEN}", "${TOKEN:-}", "$shop_token"),
    *("shop_token", "OTHER_API_KEY", "super-secret-jwt-token", "not-a-real-one"),
    "postgres://app:your_password@db.test/shop",
    "https://hooks.example.test/services/T000/B000/XXXXXXXXXXXX",
]


def values(text):
    return {value.decode() for value in secret_values(text.encode(), ".env")}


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


def test_a_placeholder_is_no_secret_under_any_name():
    lines = [f"{name}={value}" for name in ("SHOP_TOKEN", "SHOP_WEBHOOK") for value in PLACEHOLDERS]
    assert [line for line in lines if any(in_file_and_variable(line))] == []


def test_a_placeholder_beside_a_secret_does_not_excuse_it():
    lines = [f"TOKEN=your-key-{A}", f"TOKEN={KEY}xxxxxx", f"URL=postgres://app:{A}@your-host.example.com/your_db_id"]
    assert [line for line in lines if not all(in_file_and_variable(line))] == []


def test_a_password_that_is_the_name_of_its_user_is_no_secret():
    assert values("DB_USER=shopapp\nDB_PASSWORD=shopapp\nPASSWORD_DB=tulips") == {"tulips"}


def test_a_qualified_name_makes_a_secret_of_words_in_a_file():
    assert values("DB_PASSWORD_READER=plum_tree_ladder") == {"plum_tree_ladder"}


def test_generated_keys_need_no_telling_name():
    generator = random.Random(1)
    letters_and_digits = string.ascii_letters + string.digits
    alphabets = ["0123456789abcdef", string.ascii_lowercase + string.digits, string.ascii_uppercase + "234567"]
    alphabets += (letters_and_digits + more for more in ("", "+/", "-_", "!@#$%^&*"))
    keys = ["".join(generator.choices(each, k=size)) for each in alphabets for size in (24, 32) for _ in range(20)]
    assert [key for key in ("q7Zk2mX9vB4nR8tW", *keys) if not is_secret("SIGNING", key, is_private=True)] == []


def test_a_secret_is_named_after_its_variable_and_never_after_a_part_of_itself():
    text = f"DATABASE_URL=postgres://app:{A}@db/shop\n{KEY}={ODD}\n"
    origins = secret_values(text.encode(), "api/.env")
    assert (origins[A.encode()], origins[ODD.encode()]) == ("DATABASE_URL in api/.env", "a value in api/.env")
    assert values_of_variable("PROXY", f"http://ann:{A}@proxy")[A.encode()] == "PROXY in the environment"


def test_only_in_a_file_does_a_long_value_need_no_telling_name():
    assert in_file_and_variable(f"BUILD={A}") == ({A}, set())


def test_large_and_binary_files_add_only_their_credentials(tmp_path):
    rows = "".join(f"2024-01-01,{n:09}\n" for n in range(20_000))
    for name, text in {"small": f"A={A}", "large": f"{rows}TOKEN={ODD}\n", "binary": f"\0\n{KEY}\n"}.items():
        (tmp_path / name).write_text(text)
    assert values_of_files(tmp_path, ["small", "large", "binary"]) == {
        A.encode(): "A in small",
        ODD.encode(): "TOKEN in large",
    }

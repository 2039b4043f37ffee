"""Check the option `--broker URI`, together with `--password-file` and `--ca-file`."""

from fleettrio.config.broker import BrokerSettings
from fleettrio.config.uris import AMBIGUITY, ENCODING_FIX, BrokerUri, parse_uri
from fleettrio.errors import ConfigError


def parse_broker(
    text: str, password_file: str | None, ca_file: str | None, *, allow_plaintext: bool = False
) -> BrokerUri:
    """Parse the URI. Raise `ConfigError`, which quotes no part of it, if it is invalid or does not suit the files."""
    from fleettrio.daemon.broker.login import uri_problems  # loads Trio

    if problems := uri_problems(BrokerSettings(uris=(text,), allow_plaintext=allow_plaintext)):
        raise ConfigError([problem.replace("broker.uris[0]", "--broker") for problem in problems])
    uri = parse_uri(text)
    if uri.is_ambiguous:
        raise ConfigError([f"--broker: {AMBIGUITY}"], hint=ENCODING_FIX)
    if password_file is not None and not uri.user:
        raise ConfigError(["--password-file needs a user in --broker"], hint="write it as amqps://USER@HOST/VHOST")
    if ca_file is not None and not uri.secure:
        raise ConfigError(["--ca-file has no effect on an amqp:// connection"], hint="use amqps:// in --broker")
    return uri

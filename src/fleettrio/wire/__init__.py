"""The wire format (`docs/reference/wire.md`). Nothing in this package performs I/O.

- `envelope`, `kinds`, `gids`, `causal`: the signed message header and its fields.
- `bodies`, `records`, `plain`: the CBOR bodies that gateways exchange.
- `parsed`, `signing`, `sealing`: parsing, signing, verifying and encrypting messages.
- `headers`, `deaths`: AMQP header tables.
- `fleet`, `fleetfile`, `hostline`, `fields`: trusted hosts, their keys and their grants.
- `fingerprint`, `wordlist`: human-readable key fingerprints.
"""

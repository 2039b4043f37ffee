"""XChaCha20-Poly1305, directly through PyNaCl's private binding of libsodium if that works, or else its public API.

The public functions spend more on checking their arguments than on a 1 KiB message. libsodium checks no sizes, so
callers must pass a whole key and nonce, and a ciphertext that includes its tag.

`encrypt` and `decrypt` take the text, the associated data, the nonce and the key. They return a buffer whose slices
are bytes, or raise `CryptoError`.
"""

import contextlib
from collections.abc import Callable
from typing import Any

from nacl import bindings as sodium
from nacl.exceptions import CryptoError

__all__ = ("decrypt", "encrypt")

_Cipher = Callable[[bytes, bytes, bytes, bytes], Any]

_PUBLIC = sodium.crypto_aead_xchacha20poly1305_ietf_encrypt, sodium.crypto_aead_xchacha20poly1305_ietf_decrypt
_TAG_BYTES = sodium.crypto_aead_xchacha20poly1305_ietf_ABYTES


def _bind_directly() -> tuple[_Cipher, _Cipher]:
    from nacl._sodium import ffi, lib  # type: ignore[import-not-found]

    seal, unseal = lib.crypto_aead_xchacha20poly1305_ietf_encrypt, lib.crypto_aead_xchacha20poly1305_ietf_decrypt
    array, null, allocate, view = ffi.typeof("unsigned char[]"), ffi.NULL, ffi.new, ffi.buffer

    def encrypt(plain: bytes, associated: bytes, nonce: bytes, key: bytes) -> Any:
        result = allocate(array, len(plain) + _TAG_BYTES)
        if seal(result, null, plain, len(plain), associated, len(associated), null, nonce, key):
            raise CryptoError("encryption failed")
        return view(result)

    def decrypt(ciphertext: bytes, associated: bytes, nonce: bytes, key: bytes) -> Any:
        result = allocate(array, len(ciphertext) - _TAG_BYTES)
        if unseal(result, null, null, ciphertext, len(ciphertext), associated, len(associated), nonce, key):
            raise CryptoError("decryption failed")
        return view(result)

    return encrypt, decrypt


def _agrees(encrypt: _Cipher, decrypt: _Cipher) -> bool:
    """Return whether the functions give the public ones' results for a sample, and refuse an altered copy."""
    plain, rest = b"sample", (b"header", bytes(range(24)), bytes(range(32)))
    ciphertext = _PUBLIC[0](plain, *rest)
    if (encrypt(plain, *rest)[:], decrypt(ciphertext, *rest)[:]) != (ciphertext, plain):
        return False
    try:
        decrypt(ciphertext[::-1], *rest)
    except CryptoError:
        return True
    return False


def _select() -> tuple[_Cipher, _Cipher]:
    with contextlib.suppress(ImportError, AttributeError, TypeError, ValueError, RuntimeError, CryptoError):
        if _agrees(*(direct := _bind_directly())):
            return direct
    return _PUBLIC


encrypt, decrypt = _select()

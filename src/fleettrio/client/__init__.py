"""The Python clients for the daemon's local socket.

- `blocking` and `asynchronous` are the two forms of the client that `fleettrio` exports. Both only drive the generators
  in `operations`, which run over the connections in `pool` and yield the `effects` that they need performed.
- `connection` makes single calls to any socket method, for the CLI. `light` does so for the methods that must not
  wait for msgspec to load.
- All of them share `link`, `protocol`, `forks` and `errors`.
"""

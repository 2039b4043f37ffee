"""The rendezvous: an untrusted HTTPS store that holds envelopes until their destination polls for them."""

"""`fleettrio-bridge`: moves signed envelopes between hosts that share no broker, as files or over HTTPS."""

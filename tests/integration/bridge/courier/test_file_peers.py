from fleettrio.testing.rendezvous import RendezvousProcess
from tests.support.bridge import Host, pair


def test_push_leaves_the_messages_of_a_file_only_peer_for_export(tmp_path):
    with RendezvousProcess(tmp_path / "rendezvous") as server:
        near, _ = pair(tmp_path, "--rendezvous", server.url, "--ca-file", server.ca_file)
        near.json("trust", "add", Host(tmp_path, "vault").json("init", "--host", "vault")["line"], "--no-courier")
        private, other = near.spool(destination="vault/bot"), near.spool()
        near.json("push")
    assert (private.exists(), other.exists()) == (True, False)
    assert len(near.json("export", "vault", "--out", tmp_path / "stick")["exported"]) == 1

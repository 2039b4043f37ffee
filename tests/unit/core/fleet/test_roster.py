"""`RemoteIndex` keeps its name and host indexes consistent as entities change."""

from fleettrio.core.fleet.roster import RemoteIndex
from fleettrio.core.model.rows import PeerEntity
from fleettrio.ids import Gid, HostId


def remote_entity(gid: str, host: str, name: str = "worker") -> PeerEntity:
    return PeerEntity(gid=Gid(gid), host=HostId(host), name=name)


def gids_on(index: RemoteIndex, host: str) -> set[str]:
    gids = {str(entity.gid) for entity in index.of_host(HostId(host))}
    assert len(gids) == index.count(HostId(host))
    return gids


def test_entities_are_indexed_by_host() -> None:
    index = RemoteIndex(remote_entity(f"{host}-{number}", host) for host in ("beta", "gamma") for number in range(3))
    assert gids_on(index, "beta") == {"beta-0", "beta-1", "beta-2"}
    index.pop(Gid("beta-1"))
    assert gids_on(index, "beta") == {"beta-0", "beta-2"}
    assert gids_on(index, "gamma") == {"gamma-0", "gamma-1", "gamma-2"}
    assert gids_on(index, "delta") == set()


def test_indexes_follow_a_change_of_name_or_host() -> None:
    index = RemoteIndex([remote_entity("one", "beta")])
    index[Gid("one")] = remote_entity("one", "beta", name="lead")
    assert gids_on(index, "beta") == {"one"}
    assert [entity.gid for entity in index.named("lead")] == ["one"]
    assert index.named("worker") == []
    index[Gid("one")] = remote_entity("one", "gamma", name="lead")
    assert (gids_on(index, "beta"), gids_on(index, "gamma")) == (set(), {"one"})
    index.clear()
    assert (gids_on(index, "gamma"), index.named("lead"), len(index)) == (set(), [], 0)

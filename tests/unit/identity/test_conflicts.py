"""An owner that was restored from a backup signs revisions that conflict with its earlier ones."""

import itertools
import random

import cbor2
import msgspec
import pytest

from fleettrio.config.paths import Paths
from fleettrio.errors import ConfigError
from fleettrio.identity import owner
from fleettrio.identity.host import import_fleet, load_fleet, update_fleet
from fleettrio.identity.keys import make_host_key, public_key, read_host_key, write_host_key
from fleettrio.identity.rotation import accept_request, next_key
from fleettrio.wire.fleet import DEFAULT_GRANTS, HostKey
from fleettrio.wire.fleetfile import combine_files, read_fleet
from fleettrio.wire.rotation import read_request, sign_request


class Owner:
    """The owner `desk` of a fleet with `box` and `lap`, and a backup of its fleet file."""

    def __init__(self, folder):
        self._folder, self._clock = folder, itertools.count(1_800_000_000_000)
        self.paths = self.home("desk")
        owner.create_fleet(self.paths, "prod", next(self._clock))
        self.add("box")
        self.backup = self.add("lap")

    def home(self, host):
        paths = Paths(*(self._folder / host / name for name in ("config", "state", "run")))
        make_host_key(paths, host)
        return paths

    def member(self, *files):
        paths = self.home("box")
        import_fleet(paths, self.backup, lambda _: True)
        for data in files:
            update_fleet(paths, data)
        return paths

    def change(self, function, *arguments, **options):
        function(self.paths, *arguments, next(self._clock), **options)
        return self.paths.fleet_file.read_bytes()

    def add(self, host):
        return self.change(owner.add_host, public_key(read_host_key(self.home(host))), DEFAULT_GRANTS)

    def grant(self, host, grant, **options):
        return self.change(owner.change_grants, host, {grant}, **options)

    def revoke(self, host):
        return self.change(owner.revoke_host, host)

    def rotate(self, host):
        old = read_host_key(self.home(host))
        write_host_key(self.home(host), new := next_key(old))
        self.change(
            accept_request, read_request(sign_request(host, new.gen, new.seed_bytes, previous_seed=old.seed_bytes))
        )
        return self.change(accept_request, read_request(sign_request(host, new.gen, new.seed_bytes, retire=old.gen)))

    def replace(self, host, days_later=0):
        gen = owner.replacing_generation(load_fleet(self.paths), host, next(self._clock) + days_later * 86_400_000)
        write_host_key(
            self.home(host), new := msgspec.structs.replace(next_key(read_host_key(self.home(host))), gen=gen)
        )
        return self.change(owner.add_host, public_key(new), DEFAULT_GRANTS, replace=True)

    def restore(self):
        self.paths.fleet_file.write_bytes(self.backup)

    def receive(self, data):
        update_fleet(self.paths, data)
        return load_fleet(self.paths)


@pytest.fixture
def desk(tmp_path):
    return Owner(tmp_path)


@pytest.mark.parametrize(("lost", "after"), [(1, 0), (2, 0), (1, 2)], ids=["equal", "lower", "higher"])
@pytest.mark.parametrize("revoked_first", [False, True])
def test_a_revocation_in_either_history_holds_until_and_after_the_owner_merges_them(desk, lost, after, revoked_first):
    earlier = desk.revoke("lap") if revoked_first else desk.grant("box", "report")
    for number in range(lost - 1):
        earlier = desk.grant("box", f"spawn:lost-{number}")
    desk.restore()
    later = desk.grant("box", "stop") if revoked_first else desk.revoke("lap")
    for number in range(after):
        later = desk.grant("box", f"spawn:after-{number}")

    box = desk.member(earlier, later)
    assert load_fleet(box).is_revoked("lap")
    merged = desk.receive(box.fleet_file.read_bytes())
    assert merged.is_revoked("lap")
    assert not merged.conflicts
    update_fleet(box, desk.paths.fleet_file.read_bytes())
    assert load_fleet(box) == merged


def test_the_owner_signs_a_merge_above_both_revisions(desk):
    desk.add("pi")
    earlier = desk.grant("pi", "stop")
    desk.restore()
    desk.add("mini")
    merged = desk.receive(earlier)
    assert (merged.rev, sorted(merged.hosts)) == (6, ["box", "desk", "lap", "mini", "pi"])
    assert desk.receive(earlier) == merged


def test_an_owner_that_changed_nothing_takes_the_newer_revision(desk):
    earlier = desk.revoke("lap")
    desk.restore()
    desk.receive(earlier)
    assert desk.paths.fleet_file.read_bytes() == earlier


@pytest.mark.parametrize("command", [owner.revoke_host, owner.remove_host])
def test_a_revoked_host_loses_the_keys_that_the_owner_had_forgotten(desk, command):
    earlier = desk.rotate("lap")
    desk.restore()
    later = desk.change(command, "lap")
    for fleet in (load_fleet(desk.member(earlier, later)), desk.receive(earlier)):
        assert [fleet.key("lap", gen) for gen in (1, 2)] == ["revoked", "revoked"]
        assert ("lap" in fleet.hosts) is (command is owner.revoke_host)


def test_a_rotation_survives_a_later_change_of_grants(desk):
    earlier = desk.rotate("lap")
    desk.restore()
    desk.grant("lap", "broadcast", remove=True)
    merged = desk.receive(earlier)
    assert (merged.key("lap", 1), merged.key("lap", 2)) == ("revoked", public_key(read_host_key(desk.home("lap"))).key)
    assert merged.grants("lap") == DEFAULT_GRANTS - {"broadcast"}


def test_a_grant_that_was_withdrawn_before_the_restore_stays_withdrawn(desk):
    earlier = desk.grant("lap", "send", remove=True)
    desk.restore()
    desk.grant("box", "stop")
    desk.grant("box", "pause")
    assert "send" not in desk.receive(earlier).grants("lap")


def test_the_later_holder_of_a_host_id_or_lead_id_keeps_it(desk):
    desk.change(owner.add_host, HostKey("pi", 1, b"1" * 32), DEFAULT_GRANTS)
    earlier = desk.change(owner.add_host, HostKey("old", 1, b"2" * 32), DEFAULT_GRANTS, coord_id="lead")
    desk.restore()
    desk.change(owner.add_host, HostKey("pi", 1, b"3" * 32), DEFAULT_GRANTS, coord_id="lead")
    merged = desk.receive(earlier)
    assert (merged.key("pi", 1), merged.host_of_lead("lead"), merged.trusts("old")) == (b"3" * 32, "pi", True)


def test_a_lower_revision_is_imported_only_if_it_adds_something(desk):
    desk.grant("box", "stop")
    box = desk.member(desk.grant("box", "pause"))
    desk.restore()
    with pytest.raises(ConfigError):
        import_fleet(box, desk.backup, lambda _: True)
    imported = import_fleet(box, desk.revoke("lap"), lambda _: True)
    assert (imported.is_revoked("lap"), imported.conflicts) == (True, (5, 4))


def test_a_conflicting_revision_needs_the_owners_signature(desk, tmp_path):
    stranger = Owner(tmp_path / "other")
    smuggled = {**cbor2.loads(desk.backup), "conflicts": [cbor2.loads(stranger.revoke("lap"))]}
    box = desk.member()
    with pytest.raises(ConfigError):
        update_fleet(box, cbor2.dumps(smuggled, canonical=True))
    assert box.fleet_file.read_bytes() == desk.backup


@pytest.mark.parametrize("seed", range(5))
def test_hosts_agree_whatever_the_order_in_which_the_files_arrive(desk, seed):
    rng, files, key = random.Random(seed), [], load_fleet(desk.paths).owner_key
    for history in range(3):
        desk.restore()
        changes = [(desk.add, f"new-{history}"), (desk.revoke, "lap"), (desk.grant, "box", f"spawn:p{history}")]
        files += [change(*arguments) for change, *arguments in rng.sample(changes, rng.randint(1, 3))]
    results = set()
    for _ in range(4):
        data = desk.backup
        for other in rng.sample(files, len(files)):
            data = combine_files(data, other, pinned_owner=key)
        results.add(data)
    (data,) = results
    assert read_fleet(data, pinned_owner=key).hosts == desk.receive(data).hosts


def valid_keys(fleet, host):
    return [key for key in fleet.hosts[host].keys if (host, key.gen) not in fleet.revoked]


@pytest.mark.parametrize("replaced_first", [False, True])
def test_a_replaced_machine_stays_revoked_although_it_rotated_in_the_other_history(desk, replaced_first):
    home, files, keys = desk.home("lap"), [], {}
    first_key = read_host_key(home)
    for is_replaced in (replaced_first, not replaced_first):
        desk.restore()
        write_host_key(home, first_key)
        desk.rotate("lap")  # the histories disagree about generation 2
        files.append(desk.replace("lap") if is_replaced else desk.rotate("lap"))
        files.append(desk.grant("lap", "stop"))
        keys[is_replaced] = public_key(read_host_key(home))
    assert valid_keys(load_fleet(desk.member(*files)), "lap") == [keys[True]]


def test_a_restored_owners_replacement_outranks_those_that_it_forgot(desk):
    desk.replace("lap")
    forgotten = desk.replace("lap", days_later=1)
    desk.restore()
    desk.replace("lap", days_later=2)
    assert valid_keys(desk.receive(forgotten), "lap") == [public_key(read_host_key(desk.home("lap")))]


def test_a_restored_owner_cannot_bring_a_removed_host_back_by_replacing_it(desk):
    removed = desk.change(owner.remove_host, "lap")
    desk.restore()
    replaced = desk.replace("lap")
    assert load_fleet(desk.member(removed, replaced)).is_revoked("lap")
    assert desk.receive(removed).is_revoked("lap")


@pytest.mark.parametrize(
    ("host", "gen", "replace"), [("lap", 1001, False), ("lap", 1, True), ("lap", 2, True), ("desk", 1001, True)]
)
def test_replacing_needs_the_option_a_higher_series_and_another_host(desk, host, gen, replace):
    with pytest.raises(ConfigError):
        desk.change(owner.add_host, HostKey(host, gen, bytes(32)), DEFAULT_GRANTS, replace=replace)
    assert desk.paths.fleet_file.read_bytes() == desk.backup

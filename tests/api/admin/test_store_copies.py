"""`prune` and `doctor` name the copies of the store, and nothing deletes them."""


def test_prune_and_doctor_name_the_copies(fleet):
    host = fleet["alpha"]
    assert "copies" not in host.ok("prune").err
    copies = [host.paths.state_dir / name for name in ("store.db.v9", "store.db.replaced-20260101-120000-ab12")]
    for copy in copies:
        copy.write_bytes(bytes(1024))

    noted = " ".join(host.ok("prune", "--yes").err.split())
    with host.client() as client:
        [detail] = [check.detail for check in client.call("doctor", {}).checks if check.name == "store" and check.ok]
    for text in (noted, detail):
        assert "2 KiB" in text
        assert all(copy.name in text and copy.exists() for copy in copies)

"""Which RabbitMQ may open the managed broker's data, and what is kept when a new database is created."""

import pytest

from fleettrio.deploy.broker import data_folder
from fleettrio.deploy.broker.settings import BrokerFiles

REFUSAL = """Error during startup: {error,
                          {failed_to_initialize_feature_flags_registry,
                              {disabled_required_feature_flag,
                                  stream_single_active_consumer}}}
"""
"""From RabbitMQ 4.2.5, on the data of 3.10.8."""


@pytest.fixture
def files(home):
    files = BrokerFiles(home / "broker")
    data_folder.prepare_database(files)
    (files.data_folder / "node").mkdir()
    return files


@pytest.mark.parametrize(
    ("written", "installed", "is_refused"),
    [
        ("4.2.5", "3.10.8", True),
        ("3.10.8", "3.9.13", True),
        ("3.9.13", "3.10.8", False),
        ("4.2.5", "4.2.1", False),
        ("", "4.2.5", False),
        ("4.2.5", "", False),
    ],
)
def test_an_older_series_is_not_started_on_the_data(files, written, installed, is_refused):
    data_folder.mark_started(files, "login", written)
    try:
        data_folder.check_version(files, installed)
    except data_folder.DataRefused:
        assert is_refused
    else:
        assert not is_refused


def test_a_refusal_is_remembered_until_the_data_has_been_opened_again(files):
    data_folder.mark_started(files, "login", "3.10.8")
    (files.folder / "console.log").write_text("BOOT FAILED\nfailed_to_prepare_configuration\n")
    data_folder.note_refusal(files, "4.2.5")
    data_folder.check_version(files, "4.2.5")

    (files.folder / "console.log").write_text(REFUSAL)
    for step in (data_folder.note_refusal, data_folder.check_version):
        with pytest.raises(data_folder.DataRefused, match=r"4\.2\.5.*3\.10\.8"):
            step(files, "4.2.5")
    data_folder.check_version(files, "3.11.28")
    data_folder.mark_started(files, "login", "3.11.28")
    data_folder.check_version(files, "4.2.5")


def test_data_that_is_set_aside_never_replaces_earlier_data(files):
    kept = []
    for number in range(3):
        (files.data_folder / "message").write_text(str(number))
        kept.append(data_folder.set_aside(files))
        data_folder.prepare_database(files)
    assert [(folder / "message").read_text() for folder in kept] == ["0", "1", "2"]


@pytest.mark.parametrize("index", [b"", b"message"])
def test_an_unfinished_first_start_is_deleted_only_if_it_has_no_messages(files, index):
    queue = files.data_folder / "node/msg_stores/vhosts/A/queues/B"
    queue.mkdir(parents=True)
    (queue / ".queue_name").write_text("control.desk")
    (queue / "journal.jif").write_bytes(index)
    data_folder.prepare_database(files)
    assert not queue.exists()
    assert [file.read_bytes() for file in files.folder.glob("data-*/**/journal.jif")] == [index] * bool(index)

"""Starts members as etcd's images do, with a folder in place of the image. test_deploy_nightly.py uses containers."""

import shutil

import pytest
from harness import ROOT, ErrorResponse, start_all, until
from deployment import run, suggested_import

PASSWORD = "first-secret"
LOGIN = f"--user=root:{PASSWORD}"


def enter_image(site):
    (site.folder / "proc").mkdir()
    (site.folder / "proc/mounts").touch()
    site.env["FOLKMOOT_IMAGE_ROOT"] = str(site.folder)


@pytest.fixture(scope="module")
def etcd():
    return run(ROOT / "scripts/setup", "which-etcd").strip()


def test_the_first_word_can_name_a_program(site):
    assert site.run("/usr/local/bin/etcd", "--version").startswith("etcd Version: ")
    assert site.run("etcdctl", "version").startswith("etcdctl version: ")
    assert site.run("folkmoot", "--version") == site.run("--version")
    assert "--max-txn-ops" in site.run("--max-txn-ops=/var/lib/etcd", "--max-leases=x", fails=True)


def test_a_root_password_protects_the_first_response_of_each_member(site):
    (site.folder / "password").write_text(f"{PASSWORD}\n")
    forms = [{"ETCD_ROOT_PASSWORD": PASSWORD}, {"ETCD_ROOT_PASSWORD_FILE": "password"}]
    members = site.cluster(len(forms), flags=["--bcrypt-cost=4", "--log-level=debug"])

    for member, variables in zip(members, forms):
        member.launch(env=variables)

    for member in members:
        assert until(lambda: member.call("auth/status"))["enabled"]
        member.run(LOGIN, "put", "key", "value")
        assert PASSWORD not in member.latest_log()


@pytest.mark.parametrize(
    "variables, error",
    [
        ({"ETCD_ROOT_PASSWORD": ""}, "is empty"),
        ({"ETCD_ROOT_PASSWORD": PASSWORD * 7}, "1 to 72 bytes"),
        ({"ETCD_ROOT_PASSWORD": PASSWORD, "ETCD_AUTH_FILE": "users.json"}, "use one of them"),
        ({"ETCD_ROOT_PASSWORD_FILE": PASSWORD, "ALLOW_NONE_AUTHENTICATION": "yes"}, "No such file"),
        ({"ETCD_ROOT_PASSWORD_FILE": "/dev/null"}, "1 to 72 bytes"),
    ],
)
def test_an_unusable_password_is_refused_before_data_is_created(site, variables, error):
    member = site.member().launch(env=variables)
    assert member.wait() == 1 and not member.data_dir.exists()
    assert error in member.latest_log() and PASSWORD not in member.latest_log()


def test_the_suggested_import_works_until_etcd_runs_again(site, etcd):
    member = site.member(etcd, data_dir=site.folder / "etcd's data").start()
    member.put("key", "kept")
    member.stop()
    enter_image(site)
    member.program = [site.folkmoot, "etcd"]

    assert member.launch().wait() == 1
    site.run(*suggested_import(member.latest_log()))
    member.start("--bcrypt-cost=4", env={"ETCD_ROOT_PASSWORD": PASSWORD})
    assert "kept" in member.run(LOGIN, "get", "key")
    with pytest.raises(ErrorResponse, match="user name is empty"):
        member.keys()
    member.stop()

    member.program = etcd
    member.start().put("key", "newer")
    member.stop()
    member.program = site.folkmoot
    assert member.launch().wait() == 1 and "has changed since it was imported" in member.latest_log()


@pytest.mark.parametrize("is_in_image", [False, True])
def test_a_directory_with_the_data_of_both_is_refused_until_one_is_chosen(site, etcd, is_in_image):
    old = site.member(etcd).start()
    old.put("key", "from etcd")
    old.stop()
    if is_in_image:
        enter_image(site)
    member = site.member().start()
    member.put("key", "from Folkmoot")
    member.stop()
    folder = member.data_dir / "member"

    def refuse():
        shutil.copytree(old.data_dir / "member", folder, dirs_exist_ok=True)
        assert member.launch().wait() == 1 and "both etcd's data and Folkmoot's" in member.latest_log()

    refuse()
    shutil.rmtree(folder / "snap")
    assert member.launch().wait() == 1
    for segment in folder.glob("wal/*-*.wal"):
        segment.unlink()
    assert "from Folkmoot" in member.start().run("get", "key")
    member.stop()

    refuse()
    site.run(*suggested_import(member.latest_log()))
    if not is_in_image:
        member.data_dir /= "imported.folkmoot"
    assert "from etcd" in member.start().run("get", "key")


@pytest.mark.parametrize("version", ["newest", "old"])
def test_a_failed_start_of_etcd_does_not_stop_the_member(site, version):
    enter_image(site)
    member = site.member().start()
    member.put("key", "kept")
    member.stop()

    member.program = run(ROOT / "scripts/setup", "which-etcd", version).strip()
    assert member.launch().wait() != 0 and (member.data_dir / "member/snap/db").exists()

    member.program = site.folkmoot
    assert "kept" in member.start().run("get", "key")


def test_no_spelling_of_the_imports_folder_hides_etcds_newest_data(site, etcd):
    member = site.member(etcd).start()
    member.put("key", "old")
    member.run("snapshot", "save", "etcd.db", program=site.link("etcdctl"))
    member.put("key", "new")
    member.stop()
    etcd_dir = member.data_dir
    imported = etcd_dir / "imported.folkmoot"
    link = site.folder / "link"
    link.symlink_to(imported)

    def refuses(reason, *spellings):
        member.program = site.folkmoot
        for member.data_dir in spellings:
            assert member.launch().wait() == 1 and reason in member.latest_log()

    assert "the source lacks" in site.run("import", "etcd.db", "--data-dir", imported, fails=True)
    refuses("belongs to etcd", etcd_dir, imported)
    site.run(*suggested_import(member.latest_log()))

    member.program = etcd
    member.data_dir = etcd_dir
    member.start().put("key", "newest")
    member.stop()
    refuses("has changed since it was imported", etcd_dir, imported, link)


def test_data_that_reaches_the_imports_folder_in_another_way_is_refused(site, etcd):
    member = site.member(etcd).start()
    member.put("key", "kept")
    member.run("snapshot", "save", "etcd.db", program=site.link("etcdctl"))
    # This changes no key, and so no revision.
    member.run("role", "add", "later")
    member.stop()
    member.program = site.folkmoot
    imported = member.data_dir / "imported.folkmoot"

    assert "the source lacks" in site.run("import", "etcd.db", "--data-dir", imported, fails=True)
    site.run("import", "etcd.db", *member.identity(), "--data-dir", "elsewhere")
    (site.folder / "elsewhere").rename(imported)
    assert member.launch().wait() == 1 and "wasn't imported from etcd's data" in member.latest_log()

    shutil.rmtree(member.data_dir / "member")
    assert "kept" in member.start().run("get", "key")


def test_the_members_of_a_cluster_import_one_snapshot(site, etcd):
    members = start_all(site.cluster(2, etcd))
    members[0].put("key", "kept")
    members[0].run("snapshot", "save", "etcd.db", program=site.link("etcdctl"))
    enter_image(site)

    for member in members:
        member.kill()
        member.program = site.folkmoot
        assert member.launch().wait() == 1
        command = suggested_import(member.latest_log())
        command[command.index("/etcd.db")] = "etcd.db"
        site.run(*command)

    start_all(members)
    members[0].put("later", "kept")
    assert len(members[1].keys()) == 2

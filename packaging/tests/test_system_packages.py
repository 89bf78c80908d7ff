"""The Debian package and the tarball."""

import os
import platform
import re
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from support import (
    MODULE,
    ROOT,
    VERSION,
    WAIT_SECONDS,
    assert_program_writes,
    documented,
    free_port,
    redis_server,
    sh,
    untar,
)


def dpkg(action, dist, root):
    """Runs dpkg on a system in `root`, with its own list of packages: that of the machine stays as it is."""
    database = root / "var/lib/dpkg"
    if not database.exists():
        database.mkdir(parents=True)
        needed = [package.split()[0] for package in sh("dpkg-deb --field *.deb Depends", dist).split(",")]
        (database / "status").write_text(sh(f"dpkg-query --status {' '.join(needed)}"))
        (database / "info").mkdir()
        shutil.copy("/var/lib/dpkg/info/format", database / "info")
    options = '--root="$ROOT" --log=/dev/null --force-not-root --force-script-chrootless'
    # apt cannot install into another root. It calls dpkg, after it has fetched the dependencies.
    command = "dpkg --install lockfence_*.deb" if action == "--install" else documented(f"dpkg {action}")
    command = command.replace("dpkg", f"dpkg {options}")
    return sh(command, dist, ROOT=root, PATH=f"{os.environ['PATH']}:/usr/sbin:/sbin")


@pytest.fixture(params=["deb", "tarball"])
def install(request, dist, tmp_path):
    def install():
        usr = tmp_path / "usr"
        usr.mkdir(exist_ok=True)
        if request.param == "deb":
            dpkg("--install", dist, tmp_path)
        else:
            untar(dist, usr)
        return usr

    return install


def test_checksums_cover_every_package(dist):
    checked = sh(documented("sha256sum"), dist, LC_ALL="C").splitlines()
    assert sorted(checked) == sorted(f"{file.name}: OK" for file in dist.glob("lockfence*"))


def test_apt_can_install_the_debian_package(dist):
    assert f"Inst lockfence ({VERSION} " in sh(documented("apt install") + " --simulate --reinstall", dist, LC_ALL="C")


def test_the_tarball_is_removed(dist, tmp_path):
    untar(dist, tmp_path)
    (tmp_path / "bin/other").touch()
    sh(documented("tar -tf").replace("/usr", '"$USR"'), dist, USR=tmp_path)
    assert [file.name for file in tmp_path.rglob("*") if file.is_file()] == ["other"]


def test_the_tarball_makes_readable_folders_and_changes_no_other(dist, tmp_path):
    (tmp_path / "bin").mkdir(0o700)
    untar(dist, tmp_path)
    folders = [path for path in tmp_path.rglob("*") if path.is_dir()]
    assert [folder.name for folder in folders if folder.stat().st_mode & 0o777 != 0o755] == ["bin"]


@pytest.mark.skipif(os.geteuid() != 0, reason="the server must run as another user")
def test_the_remedy_for_a_module_that_the_server_may_not_read(dist):
    row = re.search(r"\| `(.*Permission denied)` \|.*`(chmod .*)`", (ROOT / "docs/operations.md").read_text())
    with TemporaryDirectory() as folder:
        usr = Path(folder)
        untar(dist, usr)
        sh("chmod 755 . && chmod 700 lib/redis lib/redis/modules", usr)
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(free_port()), "--loadmodule", usr / MODULE]
        failed = subprocess.run(command, cwd=usr, user="nobody", capture_output=True, timeout=WAIT_SECONDS, check=False)
        assert row[1] in failed.stdout.decode()
        sh(row[2].replace("/usr", '"$USR"'), USR=usr)
        with redis_server(usr, usr / MODULE, user="nobody") as server:
            assert_program_writes(usr, server)


def test_package_names_have_the_version_and_the_architecture(dist):
    assert all(VERSION in file.name for file in dist.glob("lockfence*"))
    assert (dist / f"lockfence-{VERSION}-linux-{platform.machine()}.tar.gz").is_file()
    assert (dist / f"lockfence_{VERSION}_{sh('dpkg --print-architecture').strip()}.deb").is_file()


def test_links_in_the_packaged_manual_lead_somewhere(install):
    pages = list((install() / "share/doc/lockfence").rglob("*.md"))
    links = [(page, link) for page in pages for link in re.findall(r"\]\((?!\w+://)([^)#\s]+)", page.read_text())]
    assert len(links) > 100
    assert [(page.name, link) for page, link in links if not (page.parent / link).exists()] == []


def test_all_users_can_read_the_packages(dist):
    assert {file.stat().st_mode & 0o777 for file in dist.iterdir()} == {0o644}


def test_the_installed_module_and_program_make_a_fenced_write(install, tmp_path):
    usr = install()
    with redis_server(tmp_path, tmp_path / documented("loadmodule").removeprefix("loadmodule /")) as server:
        assert_program_writes(usr, server)


def test_the_script_for_maintenance_and_the_safe_setup_are_installed(install, tmp_path):
    usr = install()
    assert (usr / "bin/lockfence-maintain").stat().st_mode & 0o7777 == 0o755
    with redis_server(tmp_path, usr / MODULE) as server:
        assert "keeps its role" in sh(f"bin/lockfence-maintain hand-over 127.0.0.1:{server.port}", usr)
    safe_setup = ["redis.conf", "retry.conf", "rolling-update.conf", "sentinel.conf"]
    assert sh("ls share/doc/lockfence/safe-setup", usr).split() == safe_setup


def test_binaries_are_stripped_and_executable_for_all(install):
    usr = install()
    for binary in (MODULE, "bin/lockfence"):
        assert (usr / binary).stat().st_mode & 0o7777 == 0o755
        sections = sh(f"readelf --sections --wide {binary}", usr)
        assert ".symtab" not in sections
        assert ".debug_info" not in sections


def test_manuals_completions_and_licence_are_installed(install):
    share = install() / "share"
    assert ".TH lockfence-run" in sh("zcat man/man1/lockfence-run.1.gz", share)
    assert "_lockfence" in sh("source bash-completion/completions/lockfence; complete -p lockfence", share)
    assert "#compdef lockfence" in sh("cat zsh/*/_lockfence", share)
    assert "complete -c lockfence" in (share / "fish/vendor_completions.d/lockfence.fish").read_text()
    assert "BSD 3-Clause" in (share / "doc/lockfence/copyright").read_text()


def test_the_licences_of_the_linked_crates_are_installed(install):
    usr = install()
    _, *sections = (usr / "share/doc/lockfence/THIRD-PARTY-LICENSES").read_text().split("\n======== ")
    texts = {section.split()[0]: section for section in sections}
    # A binary names the source files that can panic, and so many of its crates.
    binaries = (usr / MODULE).read_bytes() + (usr / "bin/lockfence").read_bytes()
    linked = {name.decode() for name in re.findall(rb"/registry/src/[^/]+/([\w-]+?)-\d+\.\d+\.\d+", binaries)}
    assert {"redis", "redis-module", "ring"} <= linked <= texts.keys()
    assert "Apache License" in texts["ring"]
    assert "Permission is hereby granted" in texts["crc-catalog"]
    # The licence of this crate's repository comes with redis-module.
    assert [name for name, text in texts.items() if "no licence file" in text] == ["redis-module-common"]


def test_an_upgrade_leaves_a_running_server_its_file_and_its_locks(install, tmp_path):
    usr = install()
    with redis_server(tmp_path, usr / MODULE) as server:
        token = server.client.execute_command("LOCK.ACQUIRE", "lock", "alice/1", 600_000)
        mapped = (usr / MODULE).stat().st_ino
        install()
        assert (usr / MODULE).stat().st_ino != mapped
        assert server.client.execute_command("FENCE.WRITE", "lock", token, "key", "value") == "OK"


def test_the_debian_package_names_its_glibc_and_the_next_step(dist, tmp_path):
    assert "libc6 (>= 2." in sh("dpkg-deb --field *.deb Depends", dist)
    assert documented("loadmodule") in dpkg("--install", dist, tmp_path)
    assert "keep the old module" in dpkg("--install", dist, tmp_path)


@pytest.mark.parametrize("upgraded", [False, True])
def test_removal_warns_of_a_running_server(dist, tmp_path, upgraded):
    dpkg("--install", dist, tmp_path)
    with redis_server(tmp_path, tmp_path / "usr" / MODULE) as server:
        if upgraded:
            assert "still used" not in dpkg("--install", dist, tmp_path)
        assert f"still used by\n  process {server.pid}\n" in dpkg("--remove", dist, tmp_path)
        assert server.client.execute_command("LOCK.ACQUIRE", "lock", "alice/1", 1000) > 0


@pytest.mark.parametrize(("comment", "warns"), [("", True), ("# ", False)])
def test_removal_warns_of_a_configuration_that_loads_the_module(dist, tmp_path, comment, warns):
    dpkg("--install", dist, tmp_path)
    (tmp_path / "etc/redis").mkdir(parents=True)
    (tmp_path / "etc/redis/redis.conf").write_text(comment + documented("loadmodule"))
    assert ("still used" in dpkg("--remove", dist, tmp_path)) == warns
    assert not (tmp_path / "usr").exists()

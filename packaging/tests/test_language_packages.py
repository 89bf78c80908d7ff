"""What pip, npm and cargo install, from a package and from git. Git serves the last commit, without later edits."""

import shutil
import zipfile

import pytest
from support import PREVIOUS_RELEASE, ROOT, TARGET, VERSION, assert_program_writes, assert_written, documented, sh

GIT = {"REPO": ROOT.as_uri(), "COMMIT": sh("git rev-parse HEAD", ROOT).strip()}

PYTHON = """
import sys, redis
from lockfence import Lockfence

with Lockfence(redis.Redis.from_url(sys.argv[1])).lock("lock:{hello}") as lock:
    lock.write("{hello}:state", "installed")
"""

NODE_IMPORTS = {
    "main.mjs": "import { createClient } from 'redis'; import { Lockfence } from 'lockfence';",
    "main.cjs": "const { createClient } = require('redis'); const { Lockfence } = require('lockfence');",
}
NODE = """
createClient({ url: process.argv[2] }).connect().then(async (redis) => {
  await new Lockfence(redis).using('lock:{hello}', {}, (lock) => lock.write('{hello}:state', 'installed'));
  await redis.close();
});
"""

RUST = """
use lockfence_client::{Group, Held, Lockfence, Options, admin::Admin, blocking};

// Programs use these in `catch_unwind`. The crate's own tests cannot check that, because TLS removes these traits.
const _: () = {
    const fn is_unwind_safe<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    is_unwind_safe::<(Lockfence, Held, Group, Admin, blocking::Lockfence, blocking::Held, blocking::Group)>();
    is_unwind_safe::<(blocking::Fenced, blocking::Transaction)>();
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).unwrap();
    let locks = Lockfence::builder().node(&url).build()?;
    let held = locks.acquire("lock:{hello}", Options::wait_forever()).await?;
    held.fence_here().unwrap().write("{hello}:state", "installed").await?;
    Ok(())
}
"""


def cargo(command, folder):
    """Reuses the checkout's compiled dependencies, but puts the results in `folder`."""
    sh(
        command,
        folder,
        **GIT,
        CARGO_BUILD_BUILD_DIR=TARGET,
        CARGO_TARGET_DIR=folder / "target",
        CARGO_INSTALL_ROOT=folder,
        CARGO_PROFILE_DEV_DEBUG="false",
        CARGO_INCREMENTAL=0,
    )


@pytest.fixture
def project(dist, tmp_path):
    """A user's folder, with a copy of the packages."""
    return shutil.copytree(dist, tmp_path / "project")


@pytest.fixture(scope="session")
def released(tmp_path_factory):
    """A folder with the wheel and the npm package of the last release. The documented commands must replace them."""
    folder = tmp_path_factory.mktemp("released")
    sh(f"git -C {ROOT} archive {PREVIOUS_RELEASE} | tar -x", folder)
    # Between releases the checkout has the same version, which pip would not install again.
    sh("scripts/version 0.0.1", folder)
    sh("python3 -m pip wheel --quiet --no-deps ./clients/python", folder)
    sh(f"npm ci --ignore-scripts --no-audit; npm pack --pack-destination {folder}", folder / "clients/node")
    return folder


@pytest.mark.parametrize("source", ["lockfence", '"git'], ids=["package", "git"])
def test_python_library(source, project, server, released):
    sh(f"python3 -m venv venv; venv/bin/pip install --no-deps {released}/*.whl", project)
    sh(f"source venv/bin/activate; {documented(f'pip install --upgrade {source}')}", project, **GIT)
    assert sh("venv/bin/python -Ic 'import lockfence; print(lockfence.__version__)'", project).strip() == VERSION
    (project / "main.py").write_text(PYTHON)
    sh(f"venv/bin/python -I main.py {server.url}", project)
    assert_written(server)
    assert list(project.glob("venv/lib/*/site-packages/lockfence-*/licenses/LICENSE"))


@pytest.mark.parametrize("command", ["npm install ./lockfence", 'npm install "git'], ids=["package", "git"])
def test_node_library(command, project, server, released):
    install = f"npm init --yes; npm install {released}/*.tgz; {documented(command)}"
    sh(install, project, **GIT, npm_config_audit="false")
    assert f'"version": "{VERSION}"' in (project / "node_modules/lockfence/package.json").read_text()
    for name, imports in NODE_IMPORTS.items():
        (project / name).write_text(imports + NODE)
        sh(f"node {name} {server.url}", project)
        assert_written(server)
    assert (project / "node_modules/lockfence/LICENSE").is_file()


def test_the_jar_has_the_classes_and_the_script(dist):
    with zipfile.ZipFile(dist / f"lockfence-{VERSION}.jar") as jar:
        assert {"lockfence/Lockfence.class", "lockfence/transaction.lua"} <= set(jar.namelist())
    with zipfile.ZipFile(dist / f"lockfence-{VERSION}-sources.jar") as sources:
        assert "lockfence/Lockfence.java" in sources.namelist()


def test_maven_installs_the_jar(dist, tmp_path):
    sh(documented("mvn") + ' --batch-mode -DlocalRepositoryPath="$INTO"', dist, INTO=tmp_path)
    installed = tmp_path / f"lockfence/lockfence/{VERSION}/lockfence-{VERSION}.jar"
    assert installed.read_bytes() == (dist / installed.name).read_bytes()


def test_rust_library_from_git(tmp_path, server):
    cargo("cargo init --name hello --vcs none", tmp_path)
    shutil.copy(ROOT / "Cargo.lock", tmp_path)
    (tmp_path / "src/main.rs").write_text(RUST)
    cargo(f"{documented('cargo add')}; cargo add tokio@1; cargo run -- {server.url}", tmp_path)
    assert_written(server)


def test_rust_program_from_git(tmp_path, server):
    cargo(f"{documented('cargo install')} --debug", tmp_path)
    assert_program_writes(tmp_path, server)


def test_rust_crates_build_the_program_and_have_the_licence(project, server):
    cargo(f"{documented('for crate')} --debug", project)
    for crate in ("core", "quorum", "client", "cli"):
        assert (project / crate / "LICENSE").read_text() == (ROOT / "LICENSE").read_text()
    assert_program_writes(project, server)

"""The Rust and Go libraries compile for macOS and Windows."""

import os
import shutil

import pytest
from pages import block, replaced
from tools import CACHE, from_conda, run
from worker import ROOT

RUST = "1.90"
TRIPLES = "aarch64-apple-darwin", "x86_64-pc-windows-msvc"


@pytest.mark.parametrize(("system", "processor"), [("darwin", "arm64"), ("windows", "amd64")])
def test_go_and_its_examples(system, processor):
    run("go", "build", "./...", cwd=ROOT / "clients/go", GOOS=system, GOARCH=processor, CGO_ENABLED="0")


@pytest.mark.parametrize("triple", TRIPLES)
def test_rust_with_its_quick_start_and_leader_election(triple, tmp_path):
    """In a project of its own, because the crate's examples are built with its test dependencies, which need Linux."""
    rust = from_conda("rust", f"rust={RUST}", *(f"rust-std-{each}={RUST}" for each in TRIPLES))
    dependencies = replaced(block("crates/client/README.md", "toml", "[dependencies]"), r"\.\./lockfence", str(ROOT))
    (tmp_path / "Cargo.toml").write_text(f'[package]\nname = "example"\nedition = "2024"\n{dependencies}')
    shutil.copy(ROOT / "Cargo.lock", tmp_path)
    (tmp_path / "src/bin").mkdir(parents=True)
    (tmp_path / "src/main.rs").write_text(block("crates/client/README.md", "rust,no_run", "fn main("))
    shutil.copy(ROOT / "crates/client/examples/leader_election.rs", tmp_path / "src/bin")
    options = ["--features=tokio/signal", f"--target={triple}", f"--target-dir={CACHE}/cargo"]
    run("cargo", "check", *options, cwd=tmp_path, PATH=f"{rust}/bin:{os.environ['PATH']}")

"""The table with which Kelson decodes built-in objects, against the Go module that it is generated from."""

import json
import subprocess
from pathlib import Path

import pytest

from e2e.lab.tools import ROOT, kelson, require

pytestmark = pytest.mark.release

TABLE = ROOT / "server/commands/src/backup/kubernetes/fields.txt"


def output_of(*words, **options):
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, cwd=ROOT / "e2e", **options).stdout.decode()


def test_the_table_is_up_to_date():
    require("go")
    assert output_of("go", "run", "./kubernetes/fields") == TABLE.read_text()


def test_the_modules_own_examples_are_decoded_to_their_json():
    """k8s.io/api has each kind with all of its fields set, in protobuf and in JSON."""
    require("go")
    examples = Path(json.loads(output_of("go", "mod", "download", "-json", "k8s.io/api"))["Dir"]) / "testdata/HEAD"
    messages = {line.split(" ")[0] for line in TABLE.read_text().splitlines()}
    expected = {path: json.loads(path.read_text()) for path in sorted(examples.glob("*.json"))}
    expected = {path: example for path, example in expected.items() if f"{example.get('apiVersion')}.{example.get('kind')}" in messages}
    assert len(expected) > 80
    with subprocess.Popen([kelson(), "dev"], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as member:
        try:
            endpoints = "--endpoints=" + next(line for line in member.stdout if line.startswith("export")).strip().split("=")[1]
            for path, example in expected.items():
                output_of(kelson(), "put", "key", endpoints, input=path.with_suffix(".pb").read_bytes())
                del example["metadata"]["managedFields"]
                assert json.loads(output_of(kelson(), "get", "key", "--decode", "--print-value-only", "--show-secrets", endpoints)) == example, path.name
        finally:
            member.terminate()

"""The manual's bucket: MinIO at s3.example.com, on the bridge of lab.py."""

import os
import re
import shutil
import subprocess
from pathlib import Path

from lab import Machine, eventually, shell

ADDRESS = "10.0.0.200"


def start_bucket(page: str) -> None:
    """Starts MinIO with the credentials in `page`."""
    shell(f"""ip address add {ADDRESS}/24 dev bridge0
        mkdir -p minio/certs minio/data/backups; cd minio/certs
        new() {{ openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc "$@" 2> /dev/null; }}
        new -subj /CN=ca -keyout ca.key -out ca.crt
        new -subj /CN=s3 -CA ca.crt -CAkey ca.key -keyout private.key -out public.crt \
          -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:s3.example.com""")
    peers = Path(os.environ["KELSON_ETCD_DIR"])
    user, password = re.search(r"AWS_ACCESS_KEY_ID=(\S+) AWS_SECRET_ACCESS_KEY=(\S+)", page).groups()
    variables = {"HOME": str(Path("minio").resolve()), "MINIO_ROOT_USER": user, "MINIO_ROOT_PASSWORD": password}
    variables |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    command = [peers / "minio", "server", "minio/data", "--certs-dir", "minio/certs", "--address", f"{ADDRESS}:443"]
    with Path("minio/log").open("w") as log:
        subprocess.Popen(command, env=variables, stdout=log, stderr=log)
    eventually("MinIO", lambda: "API:" in Path("minio/log").read_text())


def introduce_bucket(machine: Machine) -> None:
    """Makes `machine` resolve the bucket's name, and trust its certificate."""
    shutil.copy("minio/certs/ca.crt", machine.root / "etc/ssl/certs/ca-certificates.crt")
    machine.run(f"echo {ADDRESS} s3.example.com >> /etc/hosts")

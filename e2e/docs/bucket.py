"""The bucket that the manual uses: MinIO at s3.example.com, on the bridge of a lab."""

import re
import shutil
import subprocess

from e2e.lab.hosts import LAB_ADDRESS, Host, Lab
from e2e.lab.tools import program
from e2e.lab.waiting import eventually

CERTIFICATES = """
new() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc "$@" 2> /dev/null; }
new -subj /CN=ca -keyout ca.key -out ca.crt
new -subj /CN=s3 -CA ca.crt -CAkey ca.key -keyout private.key -out public.crt \
  -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:s3.example.com
"""


class Bucket:
    def __init__(self, lab: Lab, page: str) -> None:
        """Starts MinIO with the credentials that `page` shows. It ends with the lab."""
        home = lab.directory / "minio"
        self.data, self.certificates = home / "data", home / "certs"
        for directory in (self.data / "backups", self.certificates):
            directory.mkdir(parents=True)
        subprocess.run(["sh", "-euc", CERTIFICATES], cwd=self.certificates, check=True)
        [(user, password)] = re.findall(r"AWS_ACCESS_KEY_ID=(\S+) AWS_SECRET_ACCESS_KEY=(\S+)", page)
        variables = [f"HOME={home}", f"MINIO_ROOT_USER={user}", f"MINIO_ROOT_PASSWORD={password}", "MINIO_UPDATE=off", "MINIO_BROWSER=off"]
        server = [str(program("minio")), "server", str(self.data), "--certs-dir", str(self.certificates), "--address", f"{LAB_ADDRESS}:443"]
        log = lab.journals / "minio.log"
        with log.open("w") as file:
            subprocess.run(lab.command("setsid", "--fork", "env", "-i", *variables, *server), stdout=file, stderr=file, check=True)
        eventually("MinIO", lambda: "API:" in log.read_text())

    def introduce(self, host: Host) -> None:
        """Makes `host` resolve the bucket's name, and trust its certificate."""
        shutil.copy(self.certificates / "ca.crt", host.root / "etc/ssl/certs/ca-certificates.crt")
        host.run(f"echo {LAB_ADDRESS} s3.example.com >> /etc/hosts")

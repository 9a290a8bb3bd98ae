"""Makes certificates with `openssl ca`, which can set an expiry to the second."""

import ipaddress
import time
from collections.abc import Iterable
from pathlib import Path

from e2e.lab.processes import command

DAY_SECONDS = 86400
# A certificate is valid from this long before it is issued.
BACKDATE_SECONDS = 60
NEW_KEY = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
CONFIGURATION = """
[ca]
default_ca = authority
[authority]
database = {records}/index
new_certs_dir = {records}
certificate = {certificate}
private_key = {key}
rand_serial = yes
unique_subject = no
default_md = sha256
policy = policy
x509_extensions = extensions
[policy]
commonName = supplied
[extensions]
keyUsage = digitalSignature
extendedKeyUsage = serverAuth, clientAuth
"""


class Authority:
    """A new certificate authority. Its files are `NAME.crt` and `NAME.key` in `directory`, which is created if necessary."""

    def __init__(self, directory: Path, name: str = "ca") -> None:
        self.directory = directory.absolute()
        self.certificate, self.key = self.directory / f"{name}.crt", self.directory / f"{name}.key"
        self._records = self.directory / f"{name}.records"
        self._records.mkdir(parents=True)
        (self._records / "index").touch()
        # Python verifies strictly by default, and then rejects a CA that does not state its key usage.
        usage = ("-addext", "keyUsage = critical, keyCertSign, cRLSign")
        command("openssl", "req", *NEW_KEY, "-x509", *usage, "-subj", f"/CN={name}", "-keyout", self.key, "-out", self.certificate)

    def issue(self, name: str, hosts: Iterable[str] = (), lifetime_seconds: int = DAY_SECONDS) -> float:
        """Writes `NAME.crt` and `NAME.key` for a server or a client, and returns the certificate's expiry in Unix time.

        `name` is also the common name, and `hosts` are IP addresses or host names. Issuing a name again keeps the key and replaces
        the certificate atomically, so a running member can reload it.
        """
        request, configuration, issued = (self._records / f"{name}.{suffix}" for suffix in ("csr", "cnf", "crt"))
        if not request.exists():
            command("openssl", "req", *NEW_KEY, "-subj", f"/CN={name}", "-keyout", self.directory / f"{name}.key", "-out", request)
        text = CONFIGURATION.format(records=self._records, certificate=self.certificate, key=self.key)
        names = ", ".join(map(_alternative_name, hosts))
        configuration.write_text(text + (f"subjectAltName = {names}\n" if names else ""))
        now = time.time()
        period = ["-startdate", _timestamp(now - BACKDATE_SECONDS), "-enddate", _timestamp(now + lifetime_seconds)]
        command("openssl", "ca", "-batch", "-notext", *period, "-config", configuration, "-in", request, "-out", issued)
        issued.replace(self.directory / f"{name}.crt")
        return now + lifetime_seconds


def _alternative_name(host: str) -> str:
    try:
        return f"IP:{ipaddress.ip_address(host)}"
    except ValueError:
        return f"DNS:{host}"


def _timestamp(seconds: float) -> str:
    return time.strftime("%y%m%d%H%M%SZ", time.gmtime(seconds))

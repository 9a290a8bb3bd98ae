//! [`TraceSettings`]: the flags of distributed tracing.

use super::diagnostics::Note;
use super::flags::merge::Values;
use super::urls::Url;

/// The sampling rate at which every call is traced.
pub const RATE_MAX: u32 = 1_000_000;

/// The flags that count only with `--enable-distributed-tracing`.
const FLAGS: [&str; 4] = [
    "distributed-tracing-address",
    "distributed-tracing-service-name",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
];

/// Which calls are traced, and where their spans go.
#[derive(Clone, Debug, PartialEq)]
pub struct TraceSettings {
    pub collector: Url,
    pub service_name: String,
    pub instance_id: String,
    /// Calls per million that are traced, among those whose client has not decided.
    pub rate: u32,
}

impl TraceSettings {
    /// Reads the flags of the member called `name`; `None` if tracing is off. Error texts are etcd's.
    pub(super) fn of(values: &Values, name: &str, notes: &mut Vec<Note>) -> Result<Option<Self>, String> {
        if !values.bool("enable-distributed-tracing") {
            notes.extend(values.unused(&FLAGS, "--enable-distributed-tracing is not set"));
            return Ok(None);
        }
        let invalid = |why| {
            format!("distributed tracing configurition is not valid: (tracing sampling rate must be {why})")
        };
        let rate = match values.int("distributed-tracing-sampling-rate") {
            ..0 => Err(invalid("positive".to_owned())),
            rate => (u32::try_from(rate).ok().filter(|rate| *rate <= RATE_MAX))
                .ok_or_else(|| invalid(format!("less than {RATE_MAX}"))),
        };
        let address = values.text("distributed-tracing-address");
        let instance_id = Some(values.text("distributed-tracing-instance-id")).filter(|id| !id.is_empty());
        Ok(Some(Self {
            collector: collector(&address).ok_or_else(|| {
                format!("--distributed-tracing-address must be host:port (set to {address:?})")
            })?,
            service_name: values.text("distributed-tracing-service-name"),
            instance_id: instance_id.unwrap_or_else(|| name.to_owned()),
            rate: rate?,
        }))
    }
}

/// Reads an address as gRPC's Go client does: `[dns:[//SERVER]/]HOST[:PORT]`, where a missing host is this
/// machine and a missing port is 443. The system's resolver takes the place of `SERVER`.
fn collector(address: &str) -> Option<Url> {
    let target = match address.split_once(':') {
        Some(("dns" | "passthrough", rest)) if rest.parse::<u16>().is_err() => {
            match rest.strip_prefix("//") {
                Some(rest) => rest.split_once('/')?.1,
                None => rest.trim_start_matches('/'),
            }
        }
        _ => address,
    };
    let target = match target.rsplit_once(':') {
        Some(("", port)) => format!("localhost:{port}"),
        Some((_, port)) if !port.ends_with(']') => target.to_owned(),
        _ => format!("{target}:443"),
    };
    let url = Url::of_endpoint(&target, false).ok()?;
    (url.is_tcp() && !url.is_tls() && !url.host().is_empty()).then_some(url)
}

#[cfg(test)]
mod tests {
    #[test]
    fn addresses_are_read_as_by_grpc() {
        for (address, url) in [
            ("otel:4317", Some("http://otel:4317")),
            ("http://otel:4317", Some("http://otel:4317")),
            (":4317", Some("http://localhost:4317")),
            ("dns:4317", Some("http://dns:4317")),
            ("dns:otel:4317", Some("http://otel:4317")),
            ("dns:///otel:4317", Some("http://otel:4317")),
            ("dns://10.0.0.1:53/[::1]", Some("http://[::1]:443")),
            ("passthrough:///:4317", Some("http://localhost:4317")),
            ("https://otel:4317", None),
            ("dns:///", None),
        ] {
            assert_eq!(super::collector(address).as_ref().map(|url| url.as_str()), url, "{address}");
        }
    }
}

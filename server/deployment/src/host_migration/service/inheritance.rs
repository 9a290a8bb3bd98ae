//! Writes the drop-in with which Kelson's unit runs as etcd's does.
//!
//! The playbook that has installed etcd keeps resetting the owner and the mode of its keys and its data.
//! Only a member with etcd's user, groups and sandbox is sure to keep its access.

use std::path::Path;

use super::setup::UNIT;
use crate::host_migration::unit_text::{expand, settings_in};
use crate::setup::env_file::quote;

/// The beginnings of the settings of `[Service]` that Kelson takes over.
#[rustfmt::skip]
const INHERITED: [&str; 40] = [
    // The user and the directories.
    "User", "Group", "SupplementaryGroups", "UMask", "WorkingDirectory", "StateDirectory", "LogsDirectory", "RuntimeDirectory",
    "StandardOutput", "StandardError",
    // Limits and priorities.
    "Limit", "Nice", "IO", "BlockIO", "CPU", "Allowed", "NUMA", "Memory", "OOM", "ManagedOOM", "Tasks", "Slice",
    // The sandbox.
    "NoNewPrivileges", "Protect", "ProcSubset", "Private", "Restrict", "SystemCall", "Capability", "AmbientCapabilities",
    "LockPersonality", "RemoveIPC", "ReadWrite", "ReadOnly", "Inaccessible", "Bind", "IPAddress", "NetworkNamespacePath",
    "SELinuxContext", "AppArmorProfile",
];

/// The beginnings of those inherited settings that name no path, device or processor, and so fit any machine.
#[rustfmt::skip]
const PORTABLE: [&str; 18] = [
    "User", "Group", "SupplementaryGroups", "UMask", "StateDirectory", "LogsDirectory", "RuntimeDirectory",
    "Limit", "Nice", "IOScheduling", "OOM",
    "NoNewPrivileges", "Protect", "Private", "Restrict", "SystemCall", "Capability", "AmbientCapabilities",
];

/// The settings of a system call filter. etcd's filter is not inherited, because Kelson makes other calls,
/// such as those that lower the priority of its background threads, and by default a denied call kills the
/// process.
const CALL_FILTER: [&str; 2] = ["SystemCallFilter", "SystemCallErrorNumber"];

/// Kelson needs the families of its own unit, even if etcd does not. It reports readiness over `AF_UNIX`.
const ADDRESS_FAMILIES: &str = "RestrictAddressFamilies";

/// Gives each setting of Kelson's own unit that could deny it something the default of systemd.
const DEFAULTS: &str = "\
User=root
Group=
WorkingDirectory=/
StateDirectory=
LogsDirectory=
NoNewPrivileges=no
ProtectSystem=no
ProtectHome=no
PrivateTmp=no
PrivateDevices=no
CapabilityBoundingSet=~
RemoveIPC=no
ProtectClock=no
ProtectControlGroups=no
ProtectHostname=no
ProtectKernelLogs=no
ProtectKernelModules=no
ProtectKernelTunables=no
ProtectProc=default
RestrictAddressFamilies=
RestrictNamespaces=no
RestrictRealtime=no
RestrictSUIDSGID=no
LockPersonality=no
SystemCallArchitectures=
SystemCallFilter=
SystemCallErrorNumber=
";

/// Returns Kelson's drop-in for etcd's unit `name`, whose text is `text`. `directories` hold the data.
pub(super) fn drop_in(name: &str, text: &str, directories: &[&Path]) -> String {
    let mut drop_in =
        format!("# Kelson runs with the user, the limits and the sandbox of {name}.service.\n[Unit]\n");
    for directory in directories {
        drop_in += &format!("RequiresMountsFor={}\n", quote(&directory.to_string_lossy()).replace('%', "%%"));
    }
    let settings = settings_in(text, "Unit");
    let predecessors = settings
        .iter()
        .filter(|(setting, _)| setting == "After")
        .flat_map(|(_, units)| units.split_whitespace());
    let predecessors: Vec<_> = predecessors.filter(|unit| *unit != "kelson.service").collect();
    for (setting, value) in &settings {
        let words = value.split_whitespace();
        // A unit that etcd starts and waits for may put its keys in place. Once etcd is disabled, nothing
        // else would start that unit. It is only wanted, so that its restart does not stop the member.
        if ["Requires", "Wants", "BindsTo"].contains(&setting.as_str()) {
            for unit in words.clone().filter(|unit| predecessors.contains(unit) && !unit.ends_with(".mount"))
            {
                drop_in += &format!("Wants={}\n", expand(unit, name));
            }
        }
        let value = match setting.as_str() {
            "RequiresMountsFor" | "ConditionPathIsMountPoint" | "AssertPathIsMountPoint" => value.clone(),
            "After" => words.filter(|unit| *unit != "kelson.service").collect::<Vec<_>>().join(" "),
            "Requires" | "Wants" | "BindsTo" => {
                words.filter(|unit| unit.ends_with(".mount")).collect::<Vec<_>>().join(" ")
            }
            _ => continue,
        };
        if !value.is_empty() {
            drop_in += &format!("{setting}={}\n", expand(&value, name));
        }
    }
    format!("{drop_in}\n{}", service_section(name, text, &INHERITED))
}

/// Returns the part of [`drop_in`] that a machine gets which joins the cluster later.
pub(super) fn portable_drop_in(name: &str, text: &str) -> String {
    service_section(name, text, &PORTABLE)
}

/// Returns a `[Service]` with the defaults, followed by the settings in `text` that have one of `beginnings`.
fn service_section(name: &str, text: &str, beginnings: &[&str]) -> String {
    let mut section = format!("[Service]\n{DEFAULTS}");
    for (setting, value) in settings_in(text, "Service") {
        if beginnings.iter().any(|start| setting.starts_with(start)) && !CALL_FILTER.contains(&&*setting) {
            section += &format!("{setting}={}\n", expand(&value, name));
        }
    }
    // A later line adds its families to a list of allowed ones, and removes them from a list of denied ones.
    let mut own_settings = Vec::new();
    own_settings.extend(is_set(text, ADDRESS_FAMILIES).then_some(ADDRESS_FAMILIES));
    own_settings.extend(CALL_FILTER.into_iter().filter(|_| has_call_filter(text)));
    for (setting, value) in settings_in(UNIT, "Service") {
        if own_settings.contains(&&*setting) {
            section += &format!("{setting}={value}\n");
        }
    }
    section
}

/// Whether the unit with `text` filters system calls, so that Kelson gets its own filter.
pub(super) fn has_call_filter(text: &str) -> bool {
    is_set(text, CALL_FILTER[0])
}

/// Whether `text` has the setting `name`, and does not reset it with an empty value afterwards.
fn is_set(text: &str, name: &str) -> bool {
    let last = settings_in(text, "Service").into_iter().rfind(|(setting, _)| setting == name);
    last.is_some_and(|(_, value)| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_restriction_of_kelsons_own_unit_remains() {
        // These deny etcd's user nothing.
        let harmless = ["LimitNOFILE", "UMask", "StateDirectoryMode"];
        for (setting, _) in settings_in(UNIT, "Service") {
            let is_inherited = INHERITED.iter().any(|start| setting.starts_with(start));
            let is_reset = DEFAULTS.lines().any(|line| line.starts_with(&format!("{setting}=")));
            assert_eq!(is_reset, is_inherited && !harmless.contains(&&*setting), "{setting}");
        }
    }

    #[test]
    fn etcds_sandbox_cannot_kill_kelson_or_block_its_notification() {
        let added =
            |lines: &str| portable_drop_in("etcd", &format!("[Service]\n{lines}")).replace(DEFAULTS, "");
        let filter = added("SystemCallFilter=@system-service\nSystemCallFilter=~@privileged @resources\n");
        assert!(
            filter.contains("SystemCallFilter=@system-service\nSystemCallErrorNumber=E")
                && !filter.contains('~'),
            "{filter}"
        );
        for families in ["AF_INET AF_INET6", "~AF_UNIX"] {
            let text = added(&format!("RestrictAddressFamilies={families}\n"));
            let lines: Vec<_> = text.lines().collect();
            assert!(lines[1].ends_with(families) && lines[2].contains(" AF_UNIX"), "{text}");
        }
        assert_eq!(added("SystemCallFilter=@basic-io\nSystemCallFilter=\n"), "[Service]\n");
    }

    #[test]
    fn the_user_the_limits_and_the_mounts_are_taken_over() {
        let unit = "[Unit]\nAfter=keys.service srv.mount\nRequires=docker.service keys.service srv.mount\nConflicts=etcd2.service\n\
                    [Service]\nType=notify\nUser=%p-%i\n# Nice=1\nExecStart=/usr/bin/etcd \\\n  User=nobody\nIOSchedulingClass = realtime\n\
                    Restart=no\nCPUQuota=50%%i\n[Install]\nAlias=etcd2.service\n[Service]\nNice=-10\n";
        let text = drop_in("etcd@main", unit, &[Path::new("/srv/etcd")]).replace(DEFAULTS, "");
        let expected = "[Unit]\nRequiresMountsFor=/srv/etcd\nAfter=keys.service srv.mount\nWants=keys.service\nRequires=srv.mount\n\n\
                        [Service]\nUser=etcd-main\nIOSchedulingClass=realtime\nCPUQuota=50%%i\nNice=-10\n";
        assert_eq!(text.split_once('\n').unwrap().1, expected);
        assert_eq!(
            portable_drop_in("etcd@main", unit).replace(DEFAULTS, ""),
            "[Service]\nUser=etcd-main\nIOSchedulingClass=realtime\nNice=-10\n"
        );
    }
}

//! Generates `docs/cli.md` from the declarations of the commands, and tests that it is current.
//!
//! To regenerate it: `KELSON_UPDATE_DOCS=1 cargo test --lib cli::reference`.

use super::{KELSON, find};
use kelson_commands::common::command::Command;
use kelson_commands::common::connection;
use kelson_commands::common::flag::Flag;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/cli.md");

/// One command line for each command, without `kelson`.
const EXAMPLES: &str = "\
dev --members 3 --port 2379
get /app/ --prefix
put /app/greeting hello
del /app/ --prefix
watch /app/ --prefix
lease grant 60
lease revoke 694d77aa9e38260f
lease timetolive 694d77aa9e38260f --keys
lease list
lease keep-alive 694d77aa9e38260f
init prod m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3
cluster apply prod --set ETCD_QUOTA_BACKEND_BYTES=8GiB
cluster upgrade prod
cluster restart prod --reboot
cluster pull prod 10.0.0.1
cluster add prod m4=10.0.0.4
cluster remove prod m4
cluster replace prod m3=10.0.0.13
cluster rotate-key prod
cluster rotate-ca prod
cluster restore prod nightly.db
cluster recover prod --without m3
cluster adopt prod 10.0.0.1 10.0.0.2 10.0.0.3 --dry-run
cluster leave prod
certs list prod
certs renew prod
certs client prod app
certs revoke prod app
certs member prod m4=10.0.0.4
status
doctor
endpoint health --cluster
endpoint status --cluster -w table
endpoint hashkv --cluster
member list -w table
member add m4 --peer-urls https://10.0.0.4:2380
member remove 8e9e05c52164694d
member update m3 --peer-urls https://10.0.0.13:2380
member promote m4
shrink --peer-urls https://kelson-3.kelson-members.kelson.svc.cluster.local:2380
move-leader m2
compact latest
defrag --cluster
alarm list
alarm disarm
downgrade validate 3.6
downgrade enable 3.6
downgrade cancel
auth enable
auth disable
auth status
user add app --no-password
user delete app
user get app --detail
user list
user passwd app
user grant-role app reader
user revoke-role app reader
role add reader
role delete reader
role get reader
role list
role grant-permission reader read /app/ --prefix
role revoke-permission reader /app/ --prefix
check-adoption --config-file /etc/etcd/etcd.conf
shadow --etcd-data-dir /var/lib/etcd --data-dir /var/lib/kelson-shadow
leave --data-dir /var/lib/etcd
snapshot save nightly.db
snapshot status nightly.db
snapshot restore nightly.db --data-dir restored
snapshot history nightly.db --deletions
snapshot undo incident.db --from-revision 4711 --to-revision 4730
snapshot put-back nightly.db --exact /app/greeting --apply
snapshot inspect nightly.db
snapshot export rescued.db --data-dir /var/lib/kelson
archive list s3://backups/prod
archive history s3://backups/prod --identity archive.key --deletions --since '1h ago'
archive export s3://backups/prod --identity archive.key --at latest latest.db
archive undo s3://backups/prod --identity archive.key --by deployer --since '10m ago' --until '5m ago'
archive check s3://backups/prod
archive put-back s3://backups/prod --identity archive.key --revision 4711 --namespace shop
archive verify s3://backups/prod --identity archive.key
archive delete s3://backups/prod --timeline 3f9a
wal-dump --data-dir /var/lib/kelson
db-hash --data-dir /var/lib/kelson
reset-root-password --data-dir /var/lib/kelson
completion bash
version
";

/// Returns the commands below `command` that the help lists.
fn listed(command: &'static Command) -> Vec<&'static Command> {
    match command.subcommands() {
        [] if command.summary.is_empty() => Vec::new(),
        [] => vec![command],
        commands => commands.iter().flat_map(listed).collect(),
    }
}

/// Returns the example of `command`, which that command's own parser must accept.
fn example(command: &Command) -> &'static str {
    let parse = |line: &str| {
        let (found, words) = find(&shlex::split(line).unwrap()).ok().unwrap_or_else(|| panic!("{line}"));
        assert!(found.parse(&words, &[]).is_ok(), "{line}");
        found.name
    };
    let example = EXAMPLES.lines().find(|line| parse(line) == command.name);
    example.unwrap_or_else(|| panic!("`kelson {}` needs an example", command.name))
}

fn escaped(text: &str) -> String {
    text.replace('<', "&lt;").replace('|', r"\|")
}

fn table(flags: &[Flag]) -> String {
    let row = |flag: &Flag| {
        let letter = flag.letter.map(|letter| format!("`-{letter}`, ")).unwrap_or_default();
        let default =
            Some(flag.default).filter(|default| !default.is_empty()).map(|default| format!("`{default}`"));
        let variable = flag.variable().map(|variable| format!(" Variable: `{variable}`."));
        format!(
            "| {letter}`--{}` | {} | {}{} |\n",
            flag.name,
            default.unwrap_or_default(),
            escaped(flag.help),
            variable.unwrap_or_default()
        )
    };
    let rows: String = flags.iter().filter(|flag| !flag.help.is_empty()).map(row).collect();
    match rows.is_empty() {
        true => rows,
        false => format!("\n| flag | default | meaning |\n|---|---|---|\n{rows}"),
    }
}

fn section(command: &Command) -> String {
    let mut flags = command.flags();
    let has_connection =
        connection::FLAGS.iter().all(|shared| flags.iter().any(|flag| flag.name == shared.name));
    flags.retain(|flag| {
        !has_connection
            || !connection::FLAGS.iter().any(|shared| (shared.name, shared.help) == (flag.name, flag.help))
    });
    let about = if command.about.is_empty() { command.summary } else { command.about };
    let usage = format!("kelson {} {}", command.name, command.synopsis);
    let mut text = format!("\n## kelson {}\n\n`{}`\n", command.name, usage.trim_end());
    text.extend(about.lines().map(|paragraph| format!("\n{}\n", paragraph.replace('<', "&lt;"))));
    text += &table(&flags);
    if has_connection {
        text += "\nIt takes the [connection flags](#connection-flags).\n";
    }
    text + &format!("\n```sh\nkelson {}\n```\n", example(command))
}

fn reference() -> String {
    let commands = listed(&KELSON);
    let mut text = "<!-- Generated by server/src/cli/reference.rs: do not edit. -->\n# Command reference\n\n\
                    Without a command, `kelson` starts a member with [these flags](flags.md). `kelson help COMMAND` prints what this page has.\n\n\
                    | command | purpose |\n|---|---|\n"
        .to_owned();
    for command in &commands {
        text += &format!(
            "| [`{}`](#kelson-{}) | {} |\n",
            command.name,
            command.name.replace(' ', "-"),
            escaped(command.summary)
        );
    }
    text += &format!("\n## Connection flags\n{}", table(connection::FLAGS));
    text + &commands.into_iter().map(section).collect::<String>()
}

#[test]
fn the_reference_matches_the_declarations() {
    if std::env::var_os("KELSON_UPDATE_DOCS").is_some() {
        return std::fs::write(PAGE, reference()).expect("the page is writable");
    }
    assert!(
        std::fs::read_to_string(PAGE).expect("the page is in the repository") == reference(),
        "docs/cli.md is out of date; regenerate it with\nKELSON_UPDATE_DOCS=1 cargo test --lib cli::reference"
    );
}

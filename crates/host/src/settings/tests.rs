use super::*;

const FULL: &str = r#"
folder = "/srv/enclosure-1"
roles = ["meta", "node", "gateway"]
chain = 2
enclosure = 1
metadata = [
  { enclosure = 1, address = "meta-1:7001" },
  { enclosure = 2, address = "meta-2:7001" },
]
token_file = "/etc/enfilade/token"

[admin]
listen = "10.0.0.1:7003"

[meta]
listen = "0.0.0.0:7001"
advertise = "meta-1:7001"
folder = "/srv/meta"
capacity = "40 GiB"
reserve = "64MiB"

[node]
listen = "10.0.0.1:7002"
drives = [
  { folder = "/mnt/0", uuid = "01234567-89ab-cdef-0011-223344556677", capacity = "10GiB" },
  { folder = "/mnt/1", uuid = "11234567-89ab-cdef-0011-223344556677" },
]

[gateway]
listen = "0.0.0.0:9000"

[limits]
write_budget = "512 MiB"
open_logs = 64
"#;

fn parse(text: &str, variables: &[(&str, &str)]) -> Result<NodeConfig> {
    let variables = variables
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    NodeConfig::parse(text, variables)
}

fn complaint(text: &str, variables: &[(&str, &str)]) -> String {
    format!("{:#}", parse(text, variables).unwrap_err())
}

#[test]
fn a_full_configuration_reads_back_from_its_own_text() {
    let config = parse(FULL, &[]).unwrap();
    assert_eq!(
        config.addresses().unwrap(),
        ["10.0.0.1:7002", "meta-1:7001", "10.0.0.1:7003"]
    );
    assert_eq!(parse(&config.text().unwrap(), &[]).unwrap(), config);
    let limits = config.limits().unwrap();
    let storage = &limits.meta.storage;
    assert_eq!(
        (storage.capacity, storage.reserve),
        (Some(40 << 30), 64 << 20)
    );
    assert_eq!(
        (limits.path.write_budget, limits.node.open_logs),
        (512 << 20, 64)
    );
}

#[test]
fn the_environment_overrides_the_file_and_may_not_invent_entries() {
    let variables = [
        ("ENFILADE_NODE_ADMIN__LISTEN", "10.0.0.9:1"),
        ("ENFILADE_NODE_CHAIN", "7"),
        ("ENFILADE_NODE_LIMITS__OPEN_LOGS", "65"),
        ("HOME", "/"),
    ];
    let config = parse(FULL, &variables).unwrap();
    assert_eq!(config.limits().unwrap().node.open_logs, 65);
    assert_eq!(
        (config.admin.listen.to_string(), config.chain.get()),
        ("10.0.0.9:1".into(), 7)
    );
    let error = complaint(FULL, &[("ENFILADE_NODE_CHIAN", "7")]);
    assert!(error.contains("chian"), "{error}");
    let error = complaint(FULL, &[("ENFILADE_NODE_CHAIN__X", "7")]);
    assert!(error.contains("ENFILADE_NODE_CHAIN__X"), "{error}");
}

#[test]
fn the_external_extractor_comes_only_from_the_file() {
    let text = format!("{FULL}[extractor]\ncommand = ['/bin/cat', '-']");
    let config = parse(&text, &[]).unwrap();
    assert_eq!(parse(&config.text().unwrap(), &[]).unwrap(), config);
    assert_eq!(config.extractor.unwrap().command, ["/bin/cat", "-"]);
    for variable in [
        (
            "ENFILADE_NODE_EXTRACTORS",
            "[{ name = 'x', command = ['/bin/true'] }]",
        ),
        ("ENFILADE_NODE_EXTRACTOR__COMMAND", "['/bin/true']"),
        ("ENFILADE_NODE_Extractor", "{ command = ['/bin/true'] }"),
    ] {
        let error = complaint(FULL, &[variable]);
        assert!(error.contains("only in the configuration file"), "{error}");
    }
    let error = complaint(&format!("{FULL}[extractor]\ncommand = []"), &[]);
    assert!(error.contains("[extractor]"), "{error}");
}

#[test]
fn what_does_not_hold_together_is_refused_with_its_name() {
    let without = |line: &str| FULL.replace(line, "");
    let cases = [
        (FULL.replace("chain = 2", "chains = 2"), "chains"),
        (FULL.replace(", \"gateway\"]", "]"), "[gateway]"),
        (FULL.replace("\"meta\", ", ""), "[meta]"),
        (without("\nenclosure = 1"), "enclosure = N"),
        (
            without("token_file = \"/etc/enfilade/token\"\n"),
            "token_file",
        ),
        (without("advertise = \"meta-1:7001\"\n"), "advertise"),
        (
            FULL.replace("meta-2:7001", "meta-2"),
            "'meta-2' is not host:port",
        ),
        (FULL.replace("/mnt/1", "/mnt/0"), "listed twice"),
        (FULL.replace("10GiB", "10 parsec"), "parsec"),
        (FULL.replace("\nenclosure = 1", "\nenclosure = 0"), "from 1"),
        (FULL.replace("40 GiB", "4 MiB"), "below the minimum"),
        (
            FULL.replace("512 MiB", "512 KiB"),
            "write_budget = '512 KiB' is out of bounds",
        ),
        (FULL.replace("open_logs", "logs"), "unknown setting 'logs'"),
    ];
    for (text, part) in cases {
        let error = complaint(&text, &[]);
        assert!(error.contains(part), "{part}: {error}");
    }
}

#[test]
fn a_capacity_is_any_size_or_a_number_of_bytes() {
    for (value, bytes) in [
        ("3.84TB", 3_840_000_000_000),
        ("10G", 10 << 30),
        ("5000000000", 5_000_000_000),
    ] {
        let config = parse(FULL, &[("ENFILADE_NODE_META__CAPACITY", value)]).unwrap();
        let capacity = config.meta.unwrap().capacity;
        assert_eq!(capacity, Some(Capacity(ByteSize::bytes(bytes))), "{value}");
    }
    let error = complaint(FULL, &[("ENFILADE_NODE_META__CAPACITY", "1.5")]);
    assert!(error.contains("'1.5' is not a size"), "{error}");
}

#[test]
fn backups_are_on_by_default_and_can_be_set_or_switched_off() {
    let seconds = |config: &NodeConfig| config.backup.interval.0.map(|time| time.as_secs());
    let plain = parse(FULL, &[]).unwrap();
    assert_eq!((seconds(&plain), plain.backup.keep.get()), (Some(3600), 3));
    // The first release refuses sections that it does not know.
    assert!(!plain.text().unwrap().contains("backup"));
    for (interval, expected) in [("30 m", Some(1800)), ("5M", Some(300)), ("off", None)] {
        let text = format!("{FULL}[backup]\ninterval = '{interval}'\nkeep = 5\n");
        let config = parse(&text, &[]).unwrap();
        assert_eq!((seconds(&config), config.backup.keep.get()), (expected, 5));
        assert_eq!(parse(&config.text().unwrap(), &[]).unwrap(), config);
    }
    assert!(complaint(&format!("{FULL}[backup]\nkeep = 0\n"), &[]).contains("nonzero"));
    let flag = "5M".parse::<super::backup::Interval>();
    assert!(flag.unwrap_err().contains("'5m' for minutes"));
}

#[test]
fn tls_and_admin_access_read_back_and_incomplete_sections_are_refused() {
    let variables = [
        ("ENFILADE_NODE_ADMIN__BASIC_AUTH", "false"),
        ("ENFILADE_NODE_TLS__REQUIRED", "true"),
        ("ENFILADE_NODE_TLS__CERT", "s3.crt"),
        ("ENFILADE_NODE_TLS__KEY", "s3.key"),
    ];
    let mut config = parse(FULL, &variables).unwrap();
    assert_eq!(parse(&config.text().unwrap(), &[]).unwrap(), config);
    let access = config.admin.access();
    assert!(!access.basic_auth && !access.names_users() && access.open_health);
    config.anchor(Path::new("/etc/enfilade"));
    assert_eq!(config.tls.key, Some("/etc/enfilade/s3.key".into()));
    // The cluster has a certificate for a process that has none.
    assert!(parse(FULL, &variables[..2]).unwrap().tls.required);
    assert!(complaint(FULL, &variables[..3]).contains("tls.key is missing"));
}

#[test]
fn tls_restrictions_reach_children_and_are_written_only_if_set() {
    for (variable, expected) in [
        ("ENFILADE_NODE_TLS__RUSTLS_ONLY", (true, false)),
        ("ENFILADE_NODE_TLS__AES256_ONLY", (false, true)),
    ] {
        let config = parse(FULL, &[(variable, "true")]).unwrap();
        assert_eq!((config.tls.rustls_only, config.tls.aes256_only), expected);
        assert_eq!(config.tls.for_child(), config.tls);
        let text = config.text().unwrap();
        assert_eq!(parse(&text, &[]).unwrap(), config);
        let written = (text.contains("rustls_only"), text.contains("aes256_only"));
        assert_eq!(written, expected);
    }
}

use super::*;
use crate::store::rules::lifecycle::rule;

const ENABLED: &str = "<Status>Enabled</Status>";
const EXPIRE: &str = "<Expiration><Days>1</Days></Expiration>";
const TAG: &str = "<Tag><Key>k</Key><Value>v</Value></Tag>";

fn parse(rules: &[&str]) -> S3Result<Lifecycle> {
    let rules: String = rules.iter().map(|r| format!("<Rule>{r}</Rule>")).collect();
    Lifecycle::of_request(
        format!("<{ROOT}>{rules}</{ROOT}>").as_bytes(),
        &HeaderMap::new(),
    )
}

#[test]
fn rules_are_stored_in_the_form_in_which_they_were_written() {
    let rules = [
        format!("<ID>a&lt;</ID><Prefix></Prefix>{ENABLED}{EXPIRE}"),
        format!("<ID>b</ID><Filter>{TAG}</Filter><Status>Disabled</Status>{EXPIRE}"),
        format!(
            "<ID>c</ID><Filter></Filter>{ENABLED}<Expiration><ExpiredObjectDeleteMarker>true\
             </ExpiredObjectDeleteMarker></Expiration><AbortIncompleteMultipartUpload>\
             <DaysAfterInitiation>7</DaysAfterInitiation></AbortIncompleteMultipartUpload>"
        ),
        format!(
            "<ID>d</ID><Filter><And><Prefix> p/</Prefix>{TAG}<Tag><Key>a</Key><Value></Value></Tag>\
             <ObjectSizeGreaterThan>0</ObjectSizeGreaterThan>\
             <ObjectSizeLessThan>9</ObjectSizeLessThan></And></Filter>{ENABLED}\
             <Transition><Date>2030-01-01T00:00:00.000Z</Date>\
             <StorageClass>GLACIER</StorageClass></Transition>\
             <NoncurrentVersionTransition><NoncurrentDays>0</NoncurrentDays>\
             <StorageClass>GLACIER_IR</StorageClass></NoncurrentVersionTransition>\
             <NoncurrentVersionExpiration><NoncurrentDays>3</NoncurrentDays>\
             <NewerNoncurrentVersions>2</NewerNoncurrentVersions></NoncurrentVersionExpiration>"
        ),
    ];
    let lifecycle = parse(&rules.each_ref().map(String::as_str)).unwrap();
    let stored = lifecycle.stored().unwrap().0;
    let text = std::str::from_utf8(&stored).unwrap();
    for rule in rules {
        assert!(
            text.contains(&format!("<Rule>{rule}</Rule>")),
            "{rule}\n{text}"
        );
    }
    assert_eq!(Lifecycle::parse(&stored).unwrap(), lifecycle);
}

#[test]
fn invalid_filters_are_refused_by_name() {
    for (filter, expected) in [
        ("", "Rule must have either Filter or Prefix"),
        (
            "<Prefix/><Filter/>",
            "Rule must have either Filter or Prefix",
        ),
        ("<Filter>logs/</Filter>", "Rule/Filter contains text"),
        (
            "<Filter><Suffix>a</Suffix></Filter>",
            "Filter/Suffix is unknown",
        ),
        (
            "<Filter><And><Not/></And></Filter>",
            "Filter/And/Not is unknown",
        ),
        (
            "<Filter><And><Prefix/><Prefix/></And></Filter>",
            "more than one Prefix",
        ),
        (&format!("<Prefix/>{TAG}"), "Rule/Tag is unknown"),
        (
            "<Filter><Prefix>a</Prefix><And><Prefix>b</Prefix></And></Filter>",
            "exclude each other",
        ),
        (
            &format!("<Filter><And>{TAG}{TAG}</And></Filter>"),
            "Tag[2] repeats",
        ),
        (
            "<Filter><And><ObjectSizeGreaterThan>5</ObjectSizeGreaterThan>\
             <ObjectSizeLessThan>5</ObjectSizeLessThan></And></Filter>",
            "ObjectSizeLessThan above",
        ),
    ] {
        let error = parse(&[&format!("{filter}{ENABLED}{EXPIRE}")]).unwrap_err();
        assert!(error.message().unwrap().contains(expected), "{error}");
    }
}

#[test]
fn invalid_actions_are_refused_by_name() {
    let expire = |fields| format!("<Expiration>{fields}</Expiration>");
    let cool = |due| format!("<Transition>{due}<StorageClass>GLACIER</StorageClass></Transition>");
    let (day, date) = ("<Days>1</Days>", "<Date>2030-01-01T00:00:00Z</Date>");
    let marker = "<ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker>";
    for (actions, expected) in [
        (String::new(), "at least one action"),
        (expire(""), "Expiration must have one of"),
        (expire("<Days>0</Days>"), "Expiration/Days must be from 1"),
        (
            expire("<Date>2030-01-01T01:00:00Z</Date>"),
            "Date must be at midnight",
        ),
        (expire(marker), "ExpiredObjectDeleteMarker with a tag"),
        (expire("<AllVersions/>"), "AllVersions is unknown"),
        (cool(""), "Transition must have Days or Date"),
        (cool(day) + &cool(day), "same StorageClass"),
        (cool(date) + EXPIRE, "may not mix"),
        (cool(day) + EXPIRE, "Expiration after every Transition"),
    ] {
        let error = parse(&[&format!("<Filter>{TAG}</Filter>{ENABLED}{actions}")]).unwrap_err();
        assert!(error.message().unwrap().contains(expected), "{error}");
    }
}

#[test]
fn the_earliest_enabled_matching_rule_sets_the_expiration() {
    let days = |days: u32| format!("<Expiration><Days>{days}</Days></Expiration>");
    let lifecycle = parse(&[
        &format!("<ID>off</ID><Filter/><Status>Disabled</Status>{EXPIRE}"),
        &format!("<ID>never</ID><Filter/>{ENABLED}{}", days(2_000_000_000)),
        &format!("<ID>logs</ID><Prefix>log/</Prefix>{ENABLED}{}", days(3)),
        &format!(
            "<ID>\"é</ID><Filter><And>{TAG}<ObjectSizeGreaterThan>5</ObjectSizeGreaterThan></And>\
             </Filter>{ENABLED}{EXPIRE}"
        ),
    ])
    .unwrap();
    let created = iso8601::parse("2030-01-15T10:30:00Z").unwrap();
    let tags = Tags::from([("k".to_owned(), "v".to_owned())]);
    let header = |key, len| lifecycle.expiration(key, len, created, &tags);
    assert_eq!(header("other", 5), None);
    assert_eq!(
        header("log/a", 5).unwrap(),
        "expiry-date=\"Sat, 19 Jan 2030 00:00:00 GMT\", rule-id=\"logs\""
    );
    assert_eq!(
        header("log/a", 6).unwrap(),
        "expiry-date=\"Thu, 17 Jan 2030 00:00:00 GMT\", rule-id=\"%22%C3%A9\""
    );
}

#[test]
fn conditions_outside_and_narrow_the_filter() {
    let stored = |filter: &str| {
        let rule = format!("<ID>a</ID><Filter>{filter}</Filter>{ENABLED}{EXPIRE}");
        parse(&[&rule]).unwrap().stored().unwrap().0
    };
    let expected = stored(&format!("<And><Prefix>a/</Prefix>{TAG}</And>"));
    assert_eq!(stored(&format!("<Prefix>a/</Prefix>{TAG}")), expected);
    let nested = format!("<Prefix>a/</Prefix><And><Prefix>a</Prefix>{TAG}</And>");
    assert_eq!(stored(&nested), expected);
}

#[test]
fn days_end_at_midnight_unless_they_are_shortened() {
    let noon = 10 * DAY_MS + DAY_MS / 2;
    assert_eq!(rule::Due::Days(2).at_ms(noon, DAY_MS), 13 * DAY_MS);
    assert_eq!(rule::Due::Days(2).at_ms(noon, 10_000), noon + 20_000);
    assert_eq!(rule::Due::Date(DAY_MS).at_ms(noon, 10_000), DAY_MS);
}

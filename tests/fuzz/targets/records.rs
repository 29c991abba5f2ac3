//! Fuzzes [`enfilade_query::select::testing::fuzz_records`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    enfilade_query::select::testing::fuzz_records(input);
});

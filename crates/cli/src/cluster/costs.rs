//! The charges of jobs, as commands print and accept them.

use enfilade_admin::model::jobs::JobCosts;
use enfilade_gateway::jobs::Bill;
use enfilade_placement::units::ByteSize;

/// Parses an amount of money, such as `250` or `0.50`, into millionths.
pub(crate) fn amount(text: &str) -> Result<u64, String> {
    let is_plain = text.chars().all(|c| c.is_ascii_digit() || c == '.');
    match text.parse::<f64>() {
        Ok(amount @ 0.0..=1e12) if is_plain => Ok((amount * 1e6).round() as u64),
        _ => Err(format!(
            "'{text}' is not an amount; write a number without currency or commas, such as 1250.50"
        )),
    }
}

fn money(micros: u64) -> String {
    match micros {
        0 | 1_000_000.. => format!("{:.2}", micros as f64 / 1e6),
        _ => format!("{:.6}", micros as f64 / 1e6),
    }
}

/// The lines that tell what a dry run expects providers to bill.
pub(super) fn bill(bill: &Bill) -> Vec<(&'static str, String)> {
    let Bill {
        write_requests,
        read_requests,
        restore_requests,
        minimum_days,
        ..
    } = bill;
    let [up, down] = [bill.upload_bytes, bill.download_bytes].map(ByteSize::bytes);
    let cost = match bill.cost {
        Some(cost) => format!(
            "{} once, and {} a month for storage; {} for the minimum period",
            money(cost.once_micros),
            money(cost.monthly_micros),
            money(cost.minimum_micros)
        ),
        None => "unknown until each tier has prices; see `enfilade tier update --help`".to_owned(),
    };
    vec![
        (
            "requests",
            format!("{write_requests} writes, {read_requests} reads, {restore_requests} restores"),
        ),
        ("transfer", format!("{up} up, {down} down")),
        ("minimum", format!("{minimum_days} days of storage")),
        ("cost", cost),
    ]
}

/// The lines that set what a job has caused beside what was expected.
pub(super) fn comparison(costs: &JobCosts) -> Vec<(&'static str, String)> {
    let summary = |bill: Bill| {
        let [up, down] = [bill.upload_bytes, bill.download_bytes].map(ByteSize::bytes);
        let cost = bill.cost.map(|it| {
            format!(
                "{} for ",
                money(it.once_micros.saturating_add(it.minimum_micros))
            )
        });
        format!(
            "{}{} writes, {} reads, {} restores, {up} up, {down} down",
            cost.unwrap_or_default(),
            bill.write_requests,
            bill.read_requests,
            bill.restore_requests
        )
    };
    let lines = [
        ("actual", costs.actual.map(summary)),
        ("estimated", costs.estimated.map(summary)),
        ("budget", costs.budget_micros.map(money)),
    ];
    let known = |(name, text): (_, Option<String>)| Some((name, text?));
    lines.into_iter().filter_map(known).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_amount_is_a_plain_number() {
        assert_eq!(amount("1250.50"), Ok(1_250_500_000));
        assert_eq!(amount("0.000001"), Ok(1));
        for text in ["", "-1", "1,000", "0,5", "$5", "1e9", "inf", "NaN", "5k"] {
            assert!(amount(text).is_err(), "{text}");
        }
    }
}

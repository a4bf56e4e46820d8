//! Translates the addresses that servers report for each other into addresses that any node can connect to.

pub use quorate_core::structure::listing::{externally_reachable, is_loopback};

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::address::Address;

    #[test]
    fn servers_on_loopback_addresses_of_their_own_keep_them() {
        for (reported, reporter) in
            [("127.0.0.2", "127.0.0.1"), ("127.0.0.1", "127.10.0.5"), ("::1", "127.0.0.1")]
        {
            let reported = Address::new(reported, 3306);
            assert_eq!(externally_reachable(&reported, &Address::new(reporter, 3306)), reported);
        }
    }

    #[test]
    fn a_loopback_address_is_replaced_by_the_reporting_servers_host() {
        let reporter = Address::new("db2", 3306);
        for reported in [
            "localhost",
            "LocalHost",
            "127.0.0.1",
            "127.1.2.3",
            "::1",
            "::ffff:127.0.0.1",
            "localhost.localdomain",
        ] {
            let reported = Address::new(reported, 3307);
            assert_eq!(externally_reachable(&reported, &reporter), Address::new("db2", 3307), "{reported}");
        }
        for reported in ["db1", "10.0.0.1", "localhost-7.example.com", "2001:db8::1"] {
            let reported = Address::new(reported, 3307);
            assert_eq!(externally_reachable(&reported, &reporter), reported);
        }
    }
}

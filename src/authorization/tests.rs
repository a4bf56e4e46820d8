//! Tests of the roles that rules grant, and on which clusters.

use super::*;

fn list(names: &str) -> Vec<String> {
    names.split_whitespace().map(str::to_owned).collect()
}

fn rules() -> Rules {
    Rules {
        admins: list("anna local:root"),
        operators: list("bert"),
        viewers: list("monitor"),
        operators_of: BTreeMap::from([
            ("shop-*".to_owned(), list("deploy bert")),
            ("c7".into(), list("deploy")),
        ]),
        ..Rules::default()
    }
}

const HTTP: Port = Port::Http { open: true };
const HTTPS: Port = Port::Http { open: false };

#[test]
fn without_rules_the_client_port_is_open_and_http_changes_need_authentication() {
    let anna = || Some(Principal::Certificate("anna".into()));
    let root = || Some(Principal::Account("root".into()));
    for (port, name, expected) in [
        (Port::Client, None, Some(Role::Admin)),
        (Port::Client, anna(), Some(Role::Admin)),
        (HTTP, None, Some(Role::Viewer)),
        (HTTP, root(), Some(Role::Admin)),
        (HTTPS, anna(), Some(Role::Admin)),
        (HTTPS, None, None),
    ] {
        assert_eq!(Rules::default().grant(port, name.clone()).role, expected, "{port:?} {name:?}");
    }
}

#[test]
fn configured_roles_apply_on_every_port() {
    let certificate = |name: &str| Some(Principal::Certificate(name.into()));
    for (name, expected, clusters) in [
        (certificate("anna"), Some(Role::Admin), 0),
        (Some(Principal::User("anna".into())), Some(Role::Admin), 0),
        (Some(Principal::Proxied("anna".into())), Some(Role::Admin), 0),
        // Creating a local account with an admin's name must not grant that admin's role.
        (Some(Principal::Account("anna".into())), None, 0),
        (Some(Principal::Account("root".into())), Some(Role::Admin), 0),
        (certificate("bert"), Some(Role::Operator), 1),
        (certificate("monitor"), Some(Role::Viewer), 0),
        (certificate("deploy"), Some(Role::Viewer), 2),
        (certificate("eve"), None, 0),
        (certificate("*"), None, 0),
        (None, None, 0),
    ] {
        for port in [Port::Client, HTTP, HTTPS] {
            let grant = rules().grant(port, name.clone());
            assert_eq!((grant.role, grant.clusters.len()), (expected, clusters), "{port:?} {name:?}");
        }
    }
    let open = Rules { viewers: list("*"), ..rules() };
    assert_eq!(open.grant(HTTPS, None).role, Some(Role::Viewer));
}

#[test]
fn an_operator_of_some_clusters_acts_on_those_only() {
    let deploy = rules().grant(HTTP, Some(Principal::Certificate("deploy".into())));
    let cluster =
        |id: &str, alias: Option<&str>| ClusterNames { id: id.into(), alias: alias.map(str::to_owned) };
    let check = |clusters: &[ClusterNames]| deploy.may_act_on(clusters);
    assert_eq!(deploy.may(Role::Operator), Ok(()));
    assert!(deploy.may(Role::Admin).unwrap_err().contains("deploy is an operator only of c7, shop-*"));
    assert_eq!(check(&[cluster("c1", Some("shop-eu"))]), Ok(()));
    assert_eq!(check(&[cluster("c7", Some("orders")), cluster("c1", Some("shop-eu"))]), Ok(()));
    for denied in
        [vec![], vec![cluster("c1", Some("orders"))], vec![cluster("c7", None), cluster("c8", None)]]
    {
        assert!(check(&denied).is_err(), "{denied:?}");
    }
    let bert = rules().grant(HTTP, Some(Principal::Certificate("bert".into())));
    assert_eq!(bert.may_act_on(&[]), Ok(()));
}

#[test]
fn methods_need_their_role_and_unknown_ones_need_operator() {
    for (path, expected) in [
        ("/quorate.v1.Topology/ListClusters", Role::Viewer),
        ("/quorate.v1.Events/WatchEvents", Role::Viewer),
        ("/quorate.v1.Nodes/Status", Role::Viewer),
        ("/quorate.v1.Recovery/Switchover", Role::Operator),
        ("/quorate.v1.Operations/SetDowntime", Role::Operator),
        ("/quorate.v1.Other/Thing", Role::Operator),
        ("/quorate.v1.Topology/Discover", Role::Admin),
        ("/quorate.v1.Policy/SetPolicy", Role::Admin),
        ("/quorate.v1.Policy/GetPolicy", Role::Viewer),
        ("/quorate.v1.Arrange/ExportErrant", Role::Operator),
        ("/quorate.v1.Nodes/Backup", Role::Admin),
        ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Role::Viewer),
    ] {
        assert_eq!(Role::needed(path), Some(expected), "{path}");
    }
    assert_eq!(Role::needed("/grpc.health.v1.Health/Check"), None);
}

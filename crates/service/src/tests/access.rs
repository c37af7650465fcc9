//! Tests of access rights.

use std::sync::Arc;

use quiver_engine::access::Need::*;
use quiver_engine::access::{Caller, CollectionMode, CollectionRights, Forbidden, Rights};
use quiver_engine::tenant::Tenant;
use quiver_model::Metric;
use quiver_model::collection::AliasAction;
use serde_json::json;

use super::{Fixture, READ};
use crate::EngineError;

fn rights(collection: &str, mode: CollectionMode, tenant: Option<&str>) -> CollectionRights {
    let tenant = tenant.map(|name| Arc::new(Tenant::new(vec![("t".parse().unwrap(), json!(name))]).unwrap()));
    CollectionRights { collection: collection.to_owned(), mode, tenant }
}

#[test]
fn rights_to_a_collection_suffice_for_these_needs() {
    use CollectionMode::{Read, ReadWrite, ReadWritePoints};
    let all = [AnyRight, ReadPoints, WritePoints, ReadCollection, ReadSnapshots, WriteCollection, ReadServer, Manage];
    for (mode, tenant, want) in [
        (Read, None, vec![AnyRight, ReadPoints, ReadCollection, ReadSnapshots]),
        (ReadWritePoints, None, vec![AnyRight, ReadPoints, WritePoints, ReadCollection]),
        (ReadWrite, None, all[..6].to_vec()),
        (Read, Some("a"), vec![AnyRight, ReadPoints]),
        (ReadWritePoints, Some("a"), vec![AnyRight, ReadPoints, WritePoints]),
        (ReadWrite, Some("a"), vec![AnyRight, ReadPoints, WritePoints]),
    ] {
        let rights = Rights::Collections([rights("c", mode, tenant)].into());
        let found = all.into_iter().filter(|need| Caller::new(rights.clone(), *need, None).is_ok());
        assert_eq!(found.collect::<Vec<_>>(), want, "{mode:?} {tenant:?}");
    }
    let none = Rights::Collections(Arc::default());
    assert!(all.into_iter().all(|need| Caller::new(none.clone(), need, None).is_err()));
}

#[tokio::test(flavor = "multi_thread")]
async fn collections_are_found_by_those_who_have_a_right_to_them() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    fixture.create("d", super::config(1, &[])).await;
    let alias = |alias: &str, collection: &str| AliasAction::Create {
        alias: alias.to_owned(),
        collection: collection.to_owned(),
    };
    fixture.service.update_aliases(vec![alias("of_c", "c"), alias("of_d", "d")], None).await.unwrap();
    for by in ["c", "of_c"] {
        let rights = Rights::Collections([rights(by, CollectionMode::Read, None)].into());
        let caller = |need| Caller::new(rights.clone(), need, None).unwrap();
        let reader = fixture.service.for_caller(caller(ReadPoints)).await.unwrap();
        for name in ["c", "of_c"] {
            assert_eq!(reader.count(name, None, READ).await.unwrap(), 0);
        }
        // One that does not exist cannot be told from one that does.
        for name in ["d", "of_d", "nowhere"] {
            let refused = reader.count(name, None, READ).await.unwrap_err();
            let want = Forbidden::Collection { name: name.to_owned() };
            assert!(matches!(refused, EngineError::Forbidden(ref why) if *why == want), "{refused:?}");
            assert!(reader.collection_exists(name).await.is_err());
        }
        let lister = fixture.service.for_caller(caller(AnyRight)).await.unwrap();
        assert_eq!(lister.collections(), ["c"]);
        assert_eq!(lister.aliases().iter().map(|one| one.alias.as_str()).collect::<Vec<_>>(), ["of_c"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_to_aliases_that_lead_to_one_collection_add_up() {
    let fixture = Fixture::with(1, 1, Metric::Dot).await;
    let alias = |alias: &str| AliasAction::Create { alias: alias.to_owned(), collection: "c".to_owned() };
    fixture.service.update_aliases(vec![alias("live"), alias("next")], None).await.unwrap();
    let known = [rights("live", CollectionMode::Read, Some("a")), rights("next", CollectionMode::ReadWrite, None)];
    for known in [known.clone(), [known[1].clone(), known[0].clone()]] {
        for need in [ReadPoints, WritePoints, ReadCollection, WriteCollection] {
            let caller = Caller::new(Rights::Collections(known.clone().into()), need, None).unwrap();
            let service = fixture.service.for_caller(caller).await.unwrap();
            for name in ["c", "live", "next"] {
                assert!(service.check_access(name).await.is_ok(), "{need:?} {name}");
            }
        }
    }
}

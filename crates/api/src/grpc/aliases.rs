//! Conversion of aliases (docs/protocol.md, "Collections").

use std::time::Instant;

use quiver_model::collection::AliasAction;
use quiver_service::Alias;

use super::call::Times;
use super::pb;
use super::pb::alias_operations::Action;
use super::point::required;
use crate::checks::{self, At, Checked, ValidationErrors, each};

/// The changes, in order, and their deadline.
pub(super) fn aliases(
    errors: &mut ValidationErrors,
    wire: pb::ChangeAliases,
    times: Times,
) -> Checked<(Vec<AliasAction>, Option<Instant>)> {
    let at = At::Root.field("actions");
    let actions = each(wire.actions, |i, wire| {
        let at = at.item(i);
        Ok(match required(errors, at, wire.action)? {
            Action::CreateAlias(wire) => {
                checks::name(errors, at.field("create_alias").field("alias_name"), &wire.alias_name)?;
                AliasAction::Create { alias: wire.alias_name, collection: wire.collection_name }
            }
            Action::RenameAlias(wire) => {
                checks::name(errors, at.field("rename_alias").field("new_alias_name"), &wire.new_alias_name)?;
                AliasAction::Rename { from: wire.old_alias_name, to: wire.new_alias_name }
            }
            Action::RenameCollection(wire) => {
                checks::name(
                    errors,
                    at.field("rename_collection").field("new_collection_name"),
                    &wire.new_collection_name,
                )?;
                AliasAction::RenameCollection { from: wire.old_collection_name, to: wire.new_collection_name }
            }
            Action::DeleteAlias(wire) => AliasAction::Delete { alias: wire.alias_name },
        })
    });
    let deadline = checks::deadline(errors, At::Root.field("timeout"), times.started, wire.timeout);
    Ok((actions?, deadline?.or(times.default_deadline)))
}

/// An alias.
pub(super) fn wire_from_alias(alias: Alias) -> pb::AliasDescription {
    pb::AliasDescription { alias_name: alias.alias, collection_name: alias.collection }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::call::times;
    use crate::grpc::status::run;

    #[test]
    fn alias_actions_keep_their_order() {
        let create = |alias: &str| {
            let action = pb::CreateAlias { collection_name: "c".to_owned(), alias_name: alias.to_owned() };
            pb::AliasOperations { action: Some(Action::CreateAlias(action)) }
        };
        let rename = pb::RenameAlias { old_alias_name: "a".to_owned(), new_alias_name: "b".to_owned() };
        let delete = pb::DeleteAlias { alias_name: "b".to_owned() };
        let actions = vec![
            create("a"),
            pb::AliasOperations { action: Some(Action::RenameAlias(rename)) },
            pb::AliasOperations { action: Some(Action::DeleteAlias(delete)) },
        ];
        let read = |actions| run(|errors| aliases(errors, pb::ChangeAliases { actions, timeout: None }, times()));
        let want = vec![
            AliasAction::Create { alias: "a".to_owned(), collection: "c".to_owned() },
            AliasAction::Rename { from: "a".to_owned(), to: "b".to_owned() },
            AliasAction::Delete { alias: "b".to_owned() },
        ];
        assert_eq!(read(actions).map(|(actions, _)| actions), Ok(want));
        let missing = "Wrong input: `actions[0]` is required";
        assert_eq!(read(vec![pb::AliasOperations { action: None }]).unwrap_err(), missing);
        let error = read(vec![create("a"), create("")]).unwrap_err();
        assert!(error.starts_with("Validation error in body: [actions[1].create_alias.alias_name: "), "{error}");
    }
}

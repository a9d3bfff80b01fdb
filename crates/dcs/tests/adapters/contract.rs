//! The contract of [`pgherd_dcs::Dcs`]: one suite that runs against every adapter and against the
//! simulator's model. To test a new adapter, implement [`Store`] and [`Server`] for its DCS and add
//! a module at the end of this file.

mod cluster_operation;
pub mod consul_store;
pub mod early_failover;
pub mod etcd_store;
mod keys;
pub mod kubernetes_store;
mod leader_lock;
mod leases;
mod model_store;
mod network;
mod unknown_fields;
pub mod zookeeper_store;

use crate::common::*;
use pgherd_types::{DcsError, DcsWrite, LeaseId, RevisionGuard};

/// An empty DCS, and what an operator can do to it without the adapter. A key is named relative to
/// the cluster's prefix.
pub trait Store {
    fn client(&self, member: &str) -> Client;
    fn get(&self, key: &str) -> Option<String>;
    fn put(&self, key: &str, value: &str);
    fn delete(&self, key: &str);
    /// Applies only to a DCS with native leases.
    fn lets_others_revoke_leases(&self) -> bool {
        true
    }
    /// True if a client counts the remaining time of a native lease from its own first read.
    fn times_leases_locally(&self) -> bool {
        false
    }
}

/// A DCS that runs as a process on the loopback interface.
pub trait Server: Store {
    fn client_at(&self, member: &str, urls: &[String]) -> Client;
    fn url(&self) -> String;
    fn port(&self) -> u16;
    fn freeze(&self);
    fn thaw(&self);
    fn kill(&mut self);
    /// Starts the killed process without waiting until it is ready.
    fn restart(&mut self);
}

pub async fn leader_in(store: &dyn Store, member: &str) -> (Client, LeaseId) {
    let node = store.client(member);
    let lease = lease_of(&node).await;
    node.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    (node, lease)
}

/// Obtains a lease and writes the member key, as the kernel does first.
pub async fn joined(node: Client) -> (Client, LeaseId) {
    let lease = lease_of(&node).await;
    node.write(Some(lease), DcsWrite::Member(Box::default()), soon())
        .await
        .unwrap();
    (node, lease)
}

/// Acquires the bootstrap claim. With emulated leases, a late response leaves the claim without an
/// owner, so it is deleted and retried.
pub async fn claim(store: &dyn Store, node: &Client, lease: LeaseId) {
    eventually(PATIENCE, "the claim", async || {
        let write = DcsWrite::ClaimInitialize;
        match node.write(Some(lease), write, soon()).await {
            Err(DcsError::OutcomeUnknown(_)) if !node.capabilities().native_leases => {
                store.delete("initialize");
                None
            }
            result => result.map(Some).unwrap(),
        }
    })
    .await;
}

/// Revokes the lease, if possible without its owner's knowledge.
async fn end_lease(store: &dyn Store, owner: &Client, lease: LeaseId) {
    if !owner.capabilities().native_leases || !store.lets_others_revoke_leases() {
        return owner.revoke(lease, soon()).await;
    }
    // The client does not retry a revocation, because the lease would expire anyway.
    let operator = store.client("");
    eventually(PATIENCE, "the lease is gone", async || {
        operator.revoke(lease, soon()).await;
        (operator.leader_lease_remaining(lease, soon()).await == Ok(None)).then_some(())
    })
    .await;
}

/// Defines one test for each case, with a new store.
macro_rules! cases {
    ([$($attribute:meta)?] $start:expr =>) => {};
    ([$($attribute:meta)?] $start:expr => $module:ident::$case:ident, $($rest:tt)*) => {
        #[actix_rt::test]
        $(#[$attribute])*
        async fn $case() {
            super::$module::$case(&mut $start).await;
        }
        cases! { [$($attribute)*] $start => $($rest)* }
    };
}

/// Like `cases`. Each case needs a capability. A store without takeovers must reject them.
macro_rules! transaction_cases {
    ([$($attribute:meta)?] $start:expr =>) => {};
    ([$($attribute:meta)?] $start:expr => $module:ident::$case:ident if $capability:ident, $($rest:tt)*) => {
        #[actix_rt::test]
        $(#[$attribute])*
        async fn $case() {
            let store = $start;
            let client = super::Store::client(&store, "b");
            if client.capabilities().$capability {
                super::$module::$case(&store).await;
            } else if !client.capabilities().takeover {
                super::early_failover::both_transactions_are_rejected(&client).await;
            }
        }
        transaction_cases! { [$($attribute)*] $start => $($rest)* }
    };
}

macro_rules! store_suite {
    ($start:expr $(, #[$attribute:meta])?) => {
        cases! { [$($attribute)*] $start =>
            leases::another_member_reads_a_lower_bound_of_the_leaders_lease,
            leases::a_lease_is_renewed_and_its_loss_is_detected,
            leases::the_granted_ttl_overrides_the_requested_ttl,
            leases::a_member_key_is_attached_to_its_lease,
            leases::a_bootstrap_claim_expires_with_its_lease,
            leases::both_keys_move_to_another_lease,
            leases::a_key_that_is_not_ours_does_not_move,
            leader_lock::the_script_works,
            leader_lock::one_of_two_gets_the_leader_key_and_only_that_one_can_prove_it,
            leader_lock::our_name_on_a_foreign_lease_is_not_our_key,
            leader_lock::release_writes_status_and_frees_the_key,
            leader_lock::a_deposed_leader_writes_nothing,
            leader_lock::acquisition_requires_an_unchanged_sync_key,
            keys::initialize_is_claimed_finished_dropped_and_adopted,
            keys::a_timeline_is_reserved_once,
            keys::config_is_repaired_but_never_overwritten,
            keys::operator_writes_are_conditional_on_the_revision,
            cluster_operation::the_operation_key_is_replaced_by_compare_and_swap,
        }
        transaction_cases! { [$($attribute)*] $start =>
            early_failover::a_voter_takes_both_keys_while_the_old_lease_is_valid if takeover,
            early_failover::any_change_rejects_the_takeover if takeover,
            early_failover::rewriting_the_sync_key_changes_only_its_revision if takeover,
            cluster_operation::a_system_change_needs_the_lock_and_an_unchanged_operation if transactions,
        }
    };
}

macro_rules! server_suite {
    ($start:expr $(, #[$attribute:meta])?) => {
        cases! { [$($attribute)*] $start =>
            network::invalid_values_are_tolerated_and_reported,
            network::a_watch_ends_with_its_server,
            network::the_outcome_is_unknown_if_a_write_cannot_be_read_back,
            network::a_competing_leader_is_not_mistaken_for_a_duplicate_request,
            network::a_frozen_server_times_out_and_recovers_automatically,
            network::a_restarted_server_is_waited_for_until_the_deadline,
            unknown_fields::every_write_of_sync_keeps_unknown_fields,
            unknown_fields::every_write_of_status_keeps_unknown_fields,
        }
    };
}

/// For an adapter that can be configured with several endpoints.
macro_rules! endpoints_suite {
    ($start:expr $(, #[$attribute:meta])?) => {
        cases! { [$($attribute)*] $start =>
            network::dead_and_unresponsive_endpoints_are_skipped,
            network::requests_fail_over_from_an_unresponsive_endpoint,
        }
    };
}

mod etcd_v3 {
    use super::etcd_store::EtcdStore;
    use pgherd_dcs::etcd::EtcdApi;

    store_suite!(EtcdStore::start(EtcdApi::V3));
    server_suite!(EtcdStore::start(EtcdApi::V3));
    endpoints_suite!(EtcdStore::start(EtcdApi::V3));
}

mod etcd_v2 {
    use super::etcd_store::EtcdStore;
    use pgherd_dcs::etcd::EtcdApi;

    store_suite!(EtcdStore::start(EtcdApi::V2));
    server_suite!(EtcdStore::start(EtcdApi::V2));
    endpoints_suite!(EtcdStore::start(EtcdApi::V2));
}

mod real_consul {
    use super::consul_store::ConsulStore;

    store_suite!(ConsulStore::start(), #[ignore = "make test SUITE=stores"]);
    server_suite!(ConsulStore::start(), #[ignore = "make test SUITE=stores"]);
}

mod real_kubernetes {
    use super::*;

    mod config_maps {
        use super::kubernetes_store::{CONFIG_MAPS, KubernetesStore};

        store_suite!(KubernetesStore::shared(CONFIG_MAPS), #[ignore = "make test SUITE=stores"]);
        server_suite!(KubernetesStore::exclusive(CONFIG_MAPS), #[ignore = "make test SUITE=stores"]);
    }

    mod endpoints {
        use super::kubernetes_store::{ENDPOINTS, KubernetesStore};

        store_suite!(KubernetesStore::shared(ENDPOINTS), #[ignore = "make test SUITE=stores"]);
        server_suite!(KubernetesStore::exclusive(ENDPOINTS), #[ignore = "make test SUITE=stores"]);
    }
}

mod real_zookeeper {
    use super::zookeeper_store::ZooKeeperStore;

    store_suite!(ZooKeeperStore::shared(), #[ignore = "make test SUITE=stores"]);
    server_suite!(ZooKeeperStore::exclusive(), #[ignore = "make test SUITE=stores"]);
    endpoints_suite!(ZooKeeperStore::shared(), #[ignore = "make test SUITE=stores"]);
}

mod simulator {
    use super::model_store::ModelStore;

    store_suite!(ModelStore::default());
}

//! Failures that must not lose an acknowledged commit.

mod busy_checkpointer;
mod deposed_primary;
mod foreign_receiver;
mod new_cluster;
mod partial_archive;
mod restored_dcs;
mod restored_snapshot;
mod stopped_standbys;
mod unknown_timeline;
mod unreplicated_commits;
mod wiped_member;
mod without_standby;

//! Tests of the DCS clients against real and scripted servers. They form one binary, because most
//! of them spend their time waiting and can do so concurrently.

mod bad_days;
mod common;
mod consul;
mod contract;
mod corruption;
mod delayed_requests;
mod etcd2;
mod etcd3;
mod kubernetes;
mod login;
mod members;
mod model;
mod real_zookeeper;
mod releases;
mod shapes;
mod srv;
mod tls;

//! Adds a prefix to the keys in requests, and removes it from those in responses.
//!
//! INVARIANT: no key or range of a request reaches outside the prefix.

use api::Code;
use bytes::Bytes;
use gateway::wire::{self, RpcError};
use prost::Message;
use proto::{Method, etcdserverpb as pb, mvccpb, v3electionpb as election, v3lockpb as lock};

use crate::grpc::relay::{RewriteFn, encode_frame};

#[derive(Clone, Debug)]
pub(super) struct Namespace(Bytes);

type PrefixedRequest = Result<(Bytes, Option<RewriteFn>), RpcError>;

impl Namespace {
    pub(super) fn new(prefix: String) -> Option<Self> {
        (!prefix.is_empty()).then(|| Self(prefix.into()))
    }

    /// The request for the member, and the conversion of its responses.
    pub(super) fn prefix_request(&self, method: &Method, message: Bytes) -> PrefixedRequest {
        let range = |this: &Self, request: &mut pb::RangeRequest| {
            this.prefix_range_checked(&mut request.key, &mut request.range_end)
        };
        match method.name {
            "Range" => self.rewrite_call(message, range, Self::strip_range),
            "RangeStream" => {
                self.rewrite_call(message, range, |this, response: &mut pb::RangeStreamResponse| {
                    response.range_response.iter_mut().for_each(|response| this.strip_range(response));
                })
            }
            "Put" => self.rewrite_call(
                message,
                |this, request: &mut pb::PutRequest| this.prefix_key_checked(&mut request.key),
                |this, response: &mut pb::PutResponse| this.strip_kvs(&mut response.prev_kv),
            ),
            "DeleteRange" => self.rewrite_call(
                message,
                |this, request: &mut pb::DeleteRangeRequest| {
                    this.prefix_range_checked(&mut request.key, &mut request.range_end)
                },
                |this, response: &mut pb::DeleteRangeResponse| this.strip_kvs(&mut response.prev_kvs),
            ),
            "Txn" => self.rewrite_call(
                message,
                |this, txn| {
                    this.prefix_txn(txn);
                    Ok(())
                },
                Self::strip_txn,
            ),
            "LeaseTimeToLive" => self.rewrite_call(
                message,
                |_, _: &mut pb::LeaseTimeToLiveRequest| Ok(()),
                |this, response: &mut pb::LeaseTimeToLiveResponse| {
                    response.keys.retain(|key| key.starts_with(&this.0));
                    response.keys.iter_mut().for_each(|key| this.strip(key));
                },
            ),
            "Lock" => self.rewrite_call(
                message,
                |this, request: &mut lock::LockRequest| this.prefix_key_checked(&mut request.name),
                |this, response: &mut lock::LockResponse| this.strip(&mut response.key),
            ),
            "Unlock" => self.rewrite_call(
                message,
                |this, request: &mut lock::UnlockRequest| this.prefix_key_checked(&mut request.key),
                |_, _: &mut lock::UnlockResponse| (),
            ),
            "Campaign" => self.rewrite_call(
                message,
                |this, request: &mut election::CampaignRequest| this.prefix_key_checked(&mut request.name),
                |this, response: &mut election::CampaignResponse| {
                    if let Some(leader) = &mut response.leader {
                        this.strip(&mut leader.name);
                        this.strip(&mut leader.key);
                    }
                },
            ),
            "Proclaim" => self.rewrite_call(
                message,
                |this, request: &mut election::ProclaimRequest| {
                    this.prefix_leader_key(request.leader.as_mut())
                },
                |_, _: &mut election::ProclaimResponse| (),
            ),
            "Resign" => self.rewrite_call(
                message,
                |this, request: &mut election::ResignRequest| this.prefix_leader_key(request.leader.as_mut()),
                |_, _: &mut election::ResignResponse| (),
            ),
            "Leader" | "Observe" => self.rewrite_call(
                message,
                |this, request: &mut election::LeaderRequest| this.prefix_key_checked(&mut request.name),
                |this, response: &mut election::LeaderResponse| this.strip_kvs(&mut response.kv),
            ),
            // The response would name keys outside the prefix, and the clients of other namespaces.
            "Usage" => Err(RpcError::new(
                Code::PermissionDenied,
                "proxy: the usage of a member is not shown through a namespace",
            )),
            _ => Ok((message, None)),
        }
    }

    /// Like [`Self::prefix_range`], but refuses an empty key.
    pub(super) fn prefix_range_checked(&self, key: &mut Bytes, end: &mut Bytes) -> Result<(), RpcError> {
        require_key(key)?;
        self.prefix_range(key, end);
        Ok(())
    }

    /// Adds the prefix to a range. An end of `\0` means all keys from the first one on.
    pub(super) fn prefix_range(&self, key: &mut Bytes, end: &mut Bytes) {
        match &end[..] {
            [] => {}
            [0] => *end = client::prefix_end(&self.0),
            _ => self.prefix(end),
        }
        self.prefix(key);
    }

    pub(super) fn strip_kvs<'a>(&self, pairs: impl IntoIterator<Item = &'a mut mvccpb::KeyValue>) {
        pairs.into_iter().for_each(|pair| self.strip(&mut pair.key));
    }

    fn rewrite_call<Q: Message + Default, R: Message + Default + 'static>(
        &self,
        message: Bytes,
        add: fn(&Self, &mut Q) -> Result<(), RpcError>,
        strip: fn(&Self, &mut R),
    ) -> PrefixedRequest {
        let mut request = wire::decode(message)?;
        add(self, &mut request)?;
        let this = self.clone();
        let rewrite = move |message| {
            let mut response = wire::decode(message)?;
            strip(&this, &mut response);
            Ok(encode_frame(&response))
        };
        Ok((request.encode_to_vec().into(), Some(Box::new(rewrite))))
    }

    fn prefix_key_checked(&self, key: &mut Bytes) -> Result<(), RpcError> {
        require_key(key)?;
        self.prefix(key);
        Ok(())
    }

    fn prefix_leader_key(&self, leader: Option<&mut election::LeaderKey>) -> Result<(), RpcError> {
        let Some(leader) = leader else { return Ok(()) };
        self.prefix(&mut leader.name);
        self.prefix_key_checked(&mut leader.key)
    }

    /// As in etcd, an empty key stands for the prefix itself here. The decoder limits the depth.
    fn prefix_txn(&self, txn: &mut pb::TxnRequest) {
        use pb::request_op::Request;
        for compare in &mut txn.compare {
            self.prefix_range(&mut compare.key, &mut compare.range_end);
        }
        let requests = txn.success.iter_mut().chain(&mut txn.failure).filter_map(|op| op.request.as_mut());
        for request in requests {
            match request {
                Request::RequestRange(range) => self.prefix_range(&mut range.key, &mut range.range_end),
                Request::RequestPut(put) => self.prefix(&mut put.key),
                Request::RequestDeleteRange(delete) => {
                    self.prefix_range(&mut delete.key, &mut delete.range_end);
                }
                Request::RequestTxn(txn) => self.prefix_txn(txn),
            }
        }
    }

    fn prefix(&self, key: &mut Bytes) {
        *key = [&self.0[..], key].concat().into();
    }

    fn strip(&self, key: &mut Bytes) {
        if key.starts_with(&self.0) {
            *key = key.slice(self.0.len()..);
        }
    }

    fn strip_range(&self, response: &mut pb::RangeResponse) {
        self.strip_kvs(&mut response.kvs);
    }

    fn strip_txn(&self, txn: &mut pb::TxnResponse) {
        use pb::response_op::Response;
        for response in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
            match response {
                Response::ResponseRange(range) => self.strip_range(range),
                Response::ResponsePut(put) => self.strip_kvs(&mut put.prev_kv),
                Response::ResponseDeleteRange(delete) => self.strip_kvs(&mut delete.prev_kvs),
                Response::ResponseTxn(txn) => self.strip_txn(txn),
            }
        }
    }
}

fn require_key(key: &[u8]) -> Result<(), RpcError> {
    if key.is_empty() { Err(api::ApiError::EmptyKey.into()) } else { Ok(()) }
}

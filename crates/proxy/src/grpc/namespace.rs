//! Adds a prefix to the keys in requests, and removes it from those in responses.
//!
//! INVARIANT: no key or range of a request reaches outside the prefix.

use api::Code;
use bytes::Bytes;
use gateway::wire::{self, RpcError};
use prost::Message;
use proto::{Method, etcdserverpb as pb, kvorumpb, mvccpb, v3electionpb as election, v3lockpb as lock};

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
            this.prefix_nonempty_range(&mut request.key, &mut request.range_end)
        };
        match method.name {
            "Range" => self.rewrite_call(message, range, Self::unprefix_range_response),
            "RangeStream" => {
                self.rewrite_call(message, range, |this, response: &mut pb::RangeStreamResponse| {
                    response
                        .range_response
                        .iter_mut()
                        .for_each(|response| this.unprefix_range_response(response));
                })
            }
            "Put" => self.rewrite_call(
                message,
                |this, request: &mut pb::PutRequest| this.prefix_nonempty_key(&mut request.key),
                |this, response: &mut pb::PutResponse| this.unprefix_kvs(&mut response.prev_kv),
            ),
            "DeleteRange" => self.rewrite_call(
                message,
                |this, request: &mut pb::DeleteRangeRequest| {
                    this.prefix_nonempty_range(&mut request.key, &mut request.range_end)
                },
                |this, response: &mut pb::DeleteRangeResponse| this.unprefix_kvs(&mut response.prev_kvs),
            ),
            "Txn" => self.rewrite_call(
                message,
                |this, txn| {
                    this.prefix_txn(txn);
                    Ok(())
                },
                Self::unprefix_txn_response,
            ),
            "KeyVersions" => self.rewrite_call(
                message,
                |this, request: &mut kvorumpb::KeyVersionsRequest| this.prefix_nonempty_key(&mut request.key),
                |this, response: &mut kvorumpb::KeyVersionsResponse| {
                    this.unprefix_kvs(response.events.iter_mut().filter_map(|event| event.kv.as_mut()));
                },
            ),
            "LeaseTimeToLive" => self.rewrite_call(
                message,
                |_, _: &mut pb::LeaseTimeToLiveRequest| Ok(()),
                |this, response: &mut pb::LeaseTimeToLiveResponse| {
                    response.keys.retain(|key| key.starts_with(&this.0));
                    response.keys.iter_mut().for_each(|key| this.unprefix_key(key));
                },
            ),
            "Lock" => self.rewrite_call(
                message,
                |this, request: &mut lock::LockRequest| this.prefix_nonempty_key(&mut request.name),
                |this, response: &mut lock::LockResponse| this.unprefix_key(&mut response.key),
            ),
            "Unlock" => self.rewrite_call(
                message,
                |this, request: &mut lock::UnlockRequest| this.prefix_nonempty_key(&mut request.key),
                |_, _: &mut lock::UnlockResponse| (),
            ),
            "Campaign" => self.rewrite_call(
                message,
                |this, request: &mut election::CampaignRequest| this.prefix_nonempty_key(&mut request.name),
                |this, response: &mut election::CampaignResponse| {
                    if let Some(leader) = &mut response.leader {
                        this.unprefix_key(&mut leader.name);
                        this.unprefix_key(&mut leader.key);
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
                |this, request: &mut election::LeaderRequest| this.prefix_nonempty_key(&mut request.name),
                |this, response: &mut election::LeaderResponse| this.unprefix_kvs(&mut response.kv),
            ),
            // The response would name keys outside the prefix, and the clients of other namespaces.
            "Usage" => Err(RpcError::new(
                Code::PermissionDenied,
                "proxy: the usage of a member is not shown through a namespace",
            )),
            // Clients then read the keys instead, as they do from etcd.
            "PrefixStats" => Err(RpcError::new(
                Code::Unimplemented,
                "proxy: sizes by prefix are not computed through a namespace",
            )),
            _ => Ok((message, None)),
        }
    }

    /// Like [`Self::prefix_range`], but refuses an empty key.
    pub(super) fn prefix_nonempty_range(&self, key: &mut Bytes, end: &mut Bytes) -> Result<(), RpcError> {
        require_key(key)?;
        self.prefix_range(key, end);
        Ok(())
    }

    /// Adds the prefix to a range. An end of `\0` means all keys from the first one on.
    pub(super) fn prefix_range(&self, key: &mut Bytes, end: &mut Bytes) {
        match &end[..] {
            [] => {}
            [0] => *end = client::prefix_end(&self.0),
            _ => self.prefix_key(end),
        }
        self.prefix_key(key);
    }

    pub(super) fn unprefix_kvs<'a>(&self, pairs: impl IntoIterator<Item = &'a mut mvccpb::KeyValue>) {
        pairs.into_iter().for_each(|pair| self.unprefix_key(&mut pair.key));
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

    fn prefix_nonempty_key(&self, key: &mut Bytes) -> Result<(), RpcError> {
        require_key(key)?;
        self.prefix_key(key);
        Ok(())
    }

    fn prefix_leader_key(&self, leader: Option<&mut election::LeaderKey>) -> Result<(), RpcError> {
        let Some(leader) = leader else { return Ok(()) };
        self.prefix_key(&mut leader.name);
        self.prefix_nonempty_key(&mut leader.key)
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
                Request::RequestPut(put) => self.prefix_key(&mut put.key),
                Request::RequestDeleteRange(delete) => {
                    self.prefix_range(&mut delete.key, &mut delete.range_end);
                }
                Request::RequestTxn(txn) => self.prefix_txn(txn),
            }
        }
    }

    fn prefix_key(&self, key: &mut Bytes) {
        *key = [&self.0[..], key].concat().into();
    }

    fn unprefix_key(&self, key: &mut Bytes) {
        if key.starts_with(&self.0) {
            *key = key.slice(self.0.len()..);
        }
    }

    fn unprefix_range_response(&self, response: &mut pb::RangeResponse) {
        self.unprefix_kvs(&mut response.kvs);
    }

    fn unprefix_txn_response(&self, txn: &mut pb::TxnResponse) {
        use pb::response_op::Response;
        for response in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
            match response {
                Response::ResponseRange(range) => self.unprefix_range_response(range),
                Response::ResponsePut(put) => self.unprefix_kvs(&mut put.prev_kv),
                Response::ResponseDeleteRange(delete) => self.unprefix_kvs(&mut delete.prev_kvs),
                Response::ResponseTxn(txn) => self.unprefix_txn_response(txn),
            }
        }
    }
}

fn require_key(key: &[u8]) -> Result<(), RpcError> {
    if key.is_empty() { Err(api::ApiError::EmptyKey.into()) } else { Ok(()) }
}

//! A hostile post-copy source sends replies that were not requested.

use std::collections::BTreeMap;

use holon_simkit::mutate::{mutate, rounds};
use holon_simkit::Rng;
use netproto::msg::page::{PageData, PageStatus};
use netproto::{RequestId, SpaceId};
use vm_remote::fetch::{PageOutcome, PageRequest, Table};

use crate::{slot, ATTACKER, HONEST};

/// The reference model of a request: the pages that still await a reply.
#[derive(Debug)]
struct ModelRequest {
    from: u8,
    space: u64,
    pages: Vec<u64>,
}

fn reply(request: RequestId, space: u64, index: u64, rng: &mut Rng) -> PageData {
    let status = rng.pick(&[PageStatus::Zero, PageStatus::Gone, PageStatus::Busy]);
    PageData { request, space: SpaceId(space), index, status, page_sum: 0 }
}

/// With requests pending to two nodes, the table accepts a reply from the attacker only for an open
/// page that was requested from the attacker.
#[test]
fn replies_cannot_match_requests_to_other_nodes() {
    let (mut taken, mut refused) = (0_u64, 0_u64);
    for seed in 0..rounds(200) {
        let mut rng = Rng::new(seed);
        let mut table = Table::new(3, 16, seed).expect("memory");
        let mut wanted: BTreeMap<RequestId, ModelRequest> = BTreeMap::new();
        for _ in 0..400 {
            if table.len() < 16 && rng.coin() {
                let (from, space) = (rng.pick(&[ATTACKER, HONEST]), rng.below(3));
                let (first, count) = (rng.below(200), 1 + rng.below(32));
                let count = u16::try_from(count).expect("small");
                let range = PageRequest {
                    source: slot(from),
                    space: SpaceId(space),
                    first,
                    count,
                    skipped: 0,
                };
                let request = table.begin(range, ()).expect("room");
                let pages = (first..first + u64::from(count)).collect();
                wanted.insert(request, ModelRequest { from, space, pages });
            }
            let Some((request, model)) = wanted.iter().nth(rng.index(wanted.len().max(1))) else {
                continue;
            };
            let index = rng.below(240);
            let mut bytes = reply(*request, model.space, index, &mut rng).encode().to_vec();
            if rng.coin() {
                mutate(&mut bytes, &mut rng);
            }
            let Ok((data, _)) = PageData::decode(&bytes) else {
                continue;
            };
            let is_open = wanted.get(&data.request).is_some_and(|model| {
                model.from == ATTACKER
                    && model.space == data.space.0
                    && model.pages.contains(&data.index)
            });
            let accepted = table.accept(slot(ATTACKER), &data);
            let is_taken = accepted.is_some();
            assert_eq!(is_taken, is_open && data.status != PageStatus::Busy, "{data:?}");
            *(if is_taken { &mut taken } else { &mut refused }) += 1;
            if let Some(accepted) = accepted {
                assert_eq!(accepted.outcome == PageOutcome::Gone, data.status == PageStatus::Gone);
                let model = wanted.get_mut(&data.request).expect("known");
                model.pages.retain(|page| *page != data.index);
                assert_eq!(accepted.finished, model.pages.is_empty());
            }
            // No request has changed, except by the accepted reply.
            for (request, model) in &wanted {
                let open = table.fetch(*request).expect("pending").open_pages();
                assert_eq!(usize::try_from(open), Ok(model.pages.len()));
            }
            if let Some(request) = wanted.keys().copied().find(|_| rng.one_in(40)) {
                assert!(table.end(request).is_some());
                wanted.remove(&request);
            }
        }
    }
    assert!(taken > 1_000 && refused > 1_000, "{taken} taken, {refused} refused");
}

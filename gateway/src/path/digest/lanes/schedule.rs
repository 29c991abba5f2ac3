//! Decides when a thread starts a turn, and for how many bodies.
//!
//! A body that is received at the speed of MD5 keeps about one more core busy. While there is a
//! thread for every body, which is one per two cores, cores are therefore idle, and each body is
//! hashed at once on its own thread. With more bodies, either the cores are busy or something else
//! limits the bodies. Empty lanes cost as much as full ones, so a thread then waits until it can
//! fill three quarters of them, or until a body would have to wait for it.

use crate::path::digest::kernel::Kernel;

/// The numbers of bodies in each state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Load {
    /// Bodies that have queued a piece since they last settled.
    pub(super) active: usize,
    /// Bodies with queued pieces that no thread is hashing.
    pub(super) ready: usize,
    /// Bodies that a thread is hashing.
    pub(super) taken: usize,
    /// Bodies that must not wait for lanes to fill.
    pub(super) urgent: usize,
}

impl Load {
    /// The number of bodies that a free thread takes now; zero if it waits.
    pub(super) fn due(self, kernel: Kernel, threads: usize) -> usize {
        if self.active <= threads {
            return self.ready.min(1);
        }
        let per_thread = self.active.div_ceil(threads.max(1));
        let kernel = kernel.suited_to(per_thread);
        // A second row slows every lane, so it is used only when the threads run out.
        let width = per_thread.clamp(kernel.row(), kernel.lanes());
        let filled = 4 * self.ready >= 3 * width.min(self.active);
        // A busy thread takes the urgent bodies in its next turn.
        let needed = self.urgent > 0 && self.taken == 0;
        if filled || needed {
            self.ready.min(width)
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(threads: usize, [active, ready, taken, urgent]: [usize; 4]) -> usize {
        let load = Load {
            active,
            ready,
            taken,
            urgent,
        };
        load.due(Kernel::Avx2, threads)
    }

    #[test]
    fn each_body_gets_a_thread_at_once_while_threads_suffice() {
        assert_eq!(due(1, [1, 1, 0, 0]), 1);
        assert_eq!(due(4, [4, 3, 1, 0]), 1);
        assert_eq!(due(4, [4, 0, 2, 1]), 0);
    }

    #[test]
    fn more_bodies_wait_for_three_quarters_of_the_lanes() {
        assert_eq!(due(1, [2, 1, 0, 0]), 0);
        assert_eq!(due(1, [2, 2, 0, 0]), 2);
        assert_eq!(due(1, [8, 5, 0, 0]), 0);
        assert_eq!(due(1, [8, 6, 0, 0]), 6);
        assert_eq!(due(1, [64, 11, 0, 0]), 0);
        assert_eq!(due(1, [64, 40, 0, 0]), 16);
    }

    #[test]
    fn an_urgent_body_starts_one_incomplete_row_with_all_that_are_ready() {
        assert_eq!(due(1, [8, 3, 0, 1]), 3);
        assert_eq!(due(2, [8, 3, 2, 1]), 0);
    }

    #[test]
    fn full_rows_spread_over_the_threads() {
        assert_eq!(due(8, [32, 32, 0, 0]), 8);
        assert_eq!(due(8, [32, 8, 24, 0]), 8);
    }

    #[test]
    fn neon_takes_pairs_until_rows_are_faster() {
        for (active, taken) in [(4, 1), (5, 2), (16, 2), (17, 8), (64, 16)] {
            let load = Load {
                active,
                ready: active,
                ..Load::default()
            };
            assert_eq!(load.due(Kernel::Neon, 4), taken, "{active} bodies");
        }
    }
}

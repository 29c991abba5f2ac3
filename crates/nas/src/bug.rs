//! Faults that the model test injects, to prove that it would notice them.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A migration waits for no backup, and does not look for the version.
    FreesBeforeUploadIsConfirmed,
    /// A file becomes premigrated although a writer came during its upload.
    IgnoresWriter,
    /// A client may write before the resident mark is durable.
    WritesBeforeMarkIsDurable,
    /// A recall marks the file before its data is durable.
    RecallsWithoutSync,
    /// An import enters the ledger before its stub is durable.
    ImportsWithoutSync,
    /// A version expires with the first of the files that share it.
    ForgetsSharers,
    /// A version expires while a catalog lists it.
    IgnoresCatalogs,
    /// A follower adds new files before it has closed the folders that become private.
    OpensBeforeClosing,
    /// A catalog's version ids are used at another site.
    TrustsForeignIds,
}

#[cfg(test)]
thread_local!(pub(crate) static INJECTED: std::cell::Cell<Option<Bug>> = const {
    std::cell::Cell::new(None)
});

impl Bug {
    #[cfg(test)]
    pub(crate) fn is_injected(self) -> bool {
        INJECTED.get() == Some(self)
    }

    #[cfg(not(test))]
    pub(crate) const fn is_injected(self) -> bool {
        false
    }
}

//! The record of the cluster that owns a stanza: an annotation of its backups, of which the highest
//! applies. Every new backup repeats it, so it outlasts their expiry.

pub(super) const ANNOTATION: &str = "pgherd_owner";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Claim {
    /// Every takeover increments it.
    generation: u64,
    pub cluster: String,
}

impl Claim {
    /// The claim that replaces `previous`.
    pub fn new(cluster: &str, previous: Option<&Self>) -> Self {
        Self {
            generation: previous.map_or(1, |it| it.generation.saturating_add(1)),
            cluster: cluster.to_owned(),
        }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (generation, cluster) = text.split_once('-')?;
        Some(Self {
            generation: generation.parse().ok()?,
            cluster: cluster.to_owned(),
        })
    }

    /// For the commands `backup` and `annotate`.
    pub fn argument(&self) -> String {
        format!(
            "--annotation={ANNOTATION}={}-{}",
            self.generation, self.cluster
        )
    }
}

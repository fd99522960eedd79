//! The labels of a service, with the routes and dependencies that they define.
//!
//! Users write these settings as labels, clients expect the same text back, and the wire carries it. Nothing else parses
//! that text: decisions use the typed values, which are read once for each version of the labels.

use std::borrow::Borrow;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use super::dependency::{self, Dependency, DependencyError};
use super::route::{self, Route, ServiceRoutes};
use super::{Labels, Service, ServiceSpec};
use crate::labels::{DEPENDS_ON_LABEL, ROUTE_LABEL, family};

#[derive(Clone, Default)]
pub struct ServiceLabels {
    text: Labels,
    /// Every mutable access to `text` empties it, so the two cannot disagree.
    settings: OnceLock<Arc<Settings>>,
}

struct Settings {
    routes: ServiceRoutes,
    dependencies: Result<Vec<Dependency>, DependencyError>,
}

impl ServiceSpec {
    /// Empty if their labels are invalid. The admission refuses those, so only another release can have stored them.
    pub fn routes(&self) -> &[Route] {
        &self.routing().served
    }

    /// The routes, or why their labels are invalid.
    pub fn routing(&self) -> &ServiceRoutes {
        &self.annotations.labels.settings().routes
    }

    /// The routes that lead to its tasks, and not to a redirect.
    pub fn forwarded_routes(&self) -> impl Iterator<Item = &Route> {
        self.routes().iter().filter(|route| route.redirect_to.is_empty())
    }

    /// Invalid routes count too, because the gateway keeps their paths closed.
    pub fn has_routes(&self) -> bool {
        route::has_any(&self.annotations.labels)
    }

    /// Whether both specs define their routes by the same text.
    pub fn has_routes_of(&self, other: &Self) -> bool {
        family(&self.annotations.labels, ROUTE_LABEL).eq(family(&other.annotations.labels, ROUTE_LABEL))
    }

    /// The text of its routes, for the gateway or for another spec.
    pub fn route_labels(&self) -> Labels {
        let own = self.annotations.labels.iter().filter(|(key, _)| key.starts_with(ROUTE_LABEL));
        own.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    pub fn set_route_labels(&mut self, routes: Labels) {
        self.annotations.labels.retain(|key, _| !key.starts_with(ROUTE_LABEL));
        self.annotations.labels.extend(routes);
    }

    /// Empty if their label is invalid, which the admission refuses.
    pub fn dependencies(&self) -> &[Dependency] {
        self.checked_dependencies().unwrap_or_default()
    }

    /// # Errors
    /// Why their label is invalid.
    pub fn checked_dependencies(&self) -> Result<&[Dependency], &DependencyError> {
        self.annotations.labels.settings().dependencies.as_deref()
    }

    /// An empty list leaves the label as it is.
    pub fn set_dependencies(&mut self, dependencies: &[Dependency]) {
        if !dependencies.is_empty() {
            self.annotations.labels.insert(DEPENDS_ON_LABEL.to_owned(), dependency::write(dependencies));
        }
    }
}

impl Service {
    /// A service that is being removed has no routes.
    pub fn routes(&self) -> &[Route] {
        if self.pending_delete { &[] } else { self.spec.routes() }
    }
}

impl ServiceLabels {
    /// A copy of the text.
    pub fn to_labels(&self) -> Labels {
        self.text.clone()
    }

    fn settings(&self) -> &Settings {
        let read = || Settings { routes: ServiceRoutes::of(&self.text), dependencies: dependency::read(&self.text) };
        self.settings.get_or_init(|| Arc::new(read()))
    }
}

impl Deref for ServiceLabels {
    type Target = Labels;

    fn deref(&self) -> &Labels {
        &self.text
    }
}

impl DerefMut for ServiceLabels {
    fn deref_mut(&mut self) -> &mut Labels {
        self.settings.take();
        &mut self.text
    }
}

impl Borrow<Labels> for ServiceLabels {
    fn borrow(&self) -> &Labels {
        &self.text
    }
}

impl From<Labels> for ServiceLabels {
    fn from(text: Labels) -> Self {
        Self { text, settings: OnceLock::new() }
    }
}

impl FromIterator<(String, String)> for ServiceLabels {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(labels: I) -> Self {
        labels.into_iter().collect::<Labels>().into()
    }
}

impl PartialEq for ServiceLabels {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for ServiceLabels {}

impl fmt::Debug for ServiceLabels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_after_a_read_changes_the_settings_of_that_copy_alone() {
        let hosts =
            |labels: &ServiceLabels| labels.settings().routes.served.iter().map(Route::address).collect::<Vec<_>>();
        let first = ServiceLabels::from_iter([(ROUTE_LABEL.to_owned(), "a.test".to_owned())]);
        assert_eq!(hosts(&first), ["a.test"]);
        let mut second = first.clone();
        second.insert(ROUTE_LABEL.to_owned(), "b.test".to_owned());
        assert_eq!([hosts(&first), hosts(&second)], [["a.test"], ["b.test"]]);
    }
}

//! Explains the time windows of a valid policy.

use model::{
    Policy,
    policy::{Gate, Window},
};

/// One line for each gate that has a window, with its open hours.
#[must_use]
pub fn open_hours(policy: &Policy) -> Vec<String> {
    windows(policy)
        .filter_map(|(gate, window)| {
            Some(format!("gate {} is open {}", gate.name, schedule::weekly_hours(window)?))
        })
        .collect()
}

/// Warns of likely mistakes in windows, such as two gates that are never open at the same time.
#[must_use]
pub fn window_warnings(policy: &Policy) -> Vec<String> {
    let mut warnings = Vec::new();
    for (index, (gate, window)) in windows(policy).enumerate() {
        warnings.extend(
            schedule::warnings(window).iter().map(|text| format!("gate {}: {text}", gate.name)),
        );
        let mut earlier = windows(policy).take(index).filter(|(other, _)| other.at == gate.at);
        if let Some((other, _)) = earlier.find(|(_, other)| schedule::are_disjoint(window, other)) {
            warnings.push(format!(
                "gates {} and {} are never open at the same time, but a rollout needs both. To allow either \
                 period, list both in `open` of one gate",
                other.name, gate.name
            ));
        }
    }
    warnings
}

fn windows(policy: &Policy) -> impl Iterator<Item = (&Gate, &Window)> {
    policy.gates.iter().filter_map(|gate| Some((gate, gate.window.as_ref()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disjoint_windows_at_same_gate_point_warn() {
        let warnings = |at| {
            let text = format!(
                "[[gate]]\nname = 'a'\nopen = ['Mon-Thu']\n[[gate]]\nname = 'b'\nopen = ['Fri']\nat = '{at}'"
            );
            window_warnings(&crate::policy(&text, "p.toml").unwrap()).join("\n")
        };
        assert!(warnings("start").starts_with("gates a and b are never open at the same time"));
        assert_eq!(warnings("wave"), "");
    }
}

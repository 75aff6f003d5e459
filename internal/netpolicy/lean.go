package netpolicy

import "slices"

// manyLabels is more than pods have that are not meant to do harm. Kubernetes lets one have some 100,000.
const manyLabels = 100

// Lean is a world with the same rules, in which pods with very many labels have only those that a selector names:
// Compile looks at all labels each time. It shares the rest with w, which stays as it is.
func (w World) Lean() World {
	heavy := func(p Pod) bool { return len(p.Labels) > manyLabels }
	if !slices.ContainsFunc(w.Pods, heavy) {
		return w
	}
	named := w.podKeys()
	w.Pods = slices.Clone(w.Pods)
	for i, p := range w.Pods {
		if !heavy(p) || len(named) >= len(p.Labels) {
			continue
		}
		w.Pods[i].Labels = map[string]string{}
		for key := range named {
			if value, has := p.Labels[key]; has {
				w.Pods[i].Labels[key] = value
			}
		}
	}
	return w
}

// podKeys are those of the labels by which pods are selected.
func (w World) podKeys() map[string]bool {
	keys := map[string]bool{}
	for _, p := range w.Policies {
		all := p.Spec.PodSelector.conditions()
		for _, r := range slices.Concat(p.Spec.Ingress, p.Spec.Egress) {
			for _, peer := range slices.Concat(r.From, r.To) {
				all = append(all, meant(p.Metadata.Namespace, peer).pods...)
			}
		}
		for _, e := range all {
			keys[e.Key] = true
		}
	}
	return keys
}

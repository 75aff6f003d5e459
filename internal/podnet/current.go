package podnet

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"reflect"
	"time"

	"kuorum/internal/kubeapi"
	"kuorum/internal/netpolicy"
	"kuorum/internal/pause"
)

// askFor is how long a new pod waits for the API to say what its policies are. Not for ever, since one that has
// lost its sandbox must start without the API too.
const askFor = 7 * time.Second

// policySet has policies as the API had them at some moment; nil: there was none of that name. They are never changed.
type policySet map[kubeapi.Key]*netpolicy.Policy

// behind is why s lacks something of current; nil: it does not. It may have more, which were made since.
func (s policySet) behind(current policySet) error {
	for which, p := range current {
		if !reflect.DeepEqual(s[which], p) {
			return fmt.Errorf("the API server has not told this machine's agent of a change to the NetworkPolicy %s yet", which.Name)
		}
	}
	return nil
}

// current asks for the policies that may select a new pod, as a quorum has them: a watch does not tell how late it is, and
// kubelet's may be at another API server. Without an answer the last one for that sandbox counts, if there is any.
func (k *Keeper) current(ctx context.Context, box Sandbox) policySet {
	k.mu.Lock()
	last, asked := k.answers[box]
	k.mu.Unlock()
	within := askFor
	if asked {
		within = holdBack
	}
	limited, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	set, err := k.list(limited, box.Namespace)
	for err != nil && !asked && pause.For(limited, again) {
		set, err = k.list(limited, box.Namespace)
	}
	if err != nil {
		set = last
	}
	if err != nil && !asked {
		k.Log.Warn("the API does not tell a new pod's NetworkPolicies: those that are known count", "pod", box.Namespace+"/"+box.Name, "reason", err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.answers[box] = set
	return set
}

// passed forgets what the API has said for a pod that waits no more.
func (k *Keeper) passed(box Sandbox) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.answers, box)
}

// list has the policies of a namespace, and those that were heard of before and are there no more.
func (k *Keeper) list(ctx context.Context, namespace string) (policySet, error) {
	set := policySet{}
	k.mu.Lock()
	for which := range k.policies.Known {
		if which.Namespace == namespace {
			set[which] = nil
		}
	}
	k.mu.Unlock()
	return set, k.API.List(ctx, policiesOf(namespace), func(object json.RawMessage) error {
		p, err := readPolicy(object)
		set[kubeapi.Key{Namespace: namespace, Name: p.Metadata.Name}] = p
		return err
	})
}

func policiesOf(namespace string) string {
	return "/apis/networking.k8s.io/v1/namespaces/" + url.PathEscape(namespace) + "/networkpolicies"
}

package addresspool

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"strings"

	"kuorum/internal/kubeapi"
)

const (
	// servicesPath selects, since most Services are of another type. A watch tells of one that ceases to be
	// of this type as if it had gone.
	servicesPath = "/api/v1/services?fieldSelector=spec.type%3DLoadBalancer"
	ledgerSpace  = "kube-system"
	ledgersPath  = "/api/v1/namespaces/" + ledgerSpace + "/configmaps"
	ledgerName   = "kuorum-load-balancers"
)

type serviceStatus struct {
	LoadBalancer struct{ Ingress []struct{ IP string } }
}

func (s serviceStatus) addresses() (all []netip.Addr) {
	for _, in := range s.LoadBalancer.Ingress {
		all = append(all, parse(in.IP))
	}
	return all
}

// readServices leaves out those that another implementation is to give addresses.
func (k Keeper) readServices(ctx context.Context) ([]Service, error) {
	var services []Service
	err := k.API.List(ctx, servicesPath, func(object json.RawMessage) error {
		var from struct {
			Metadata struct{ Namespace, Name, UID, ResourceVersion, CreationTimestamp string }
			Spec     struct {
				LoadBalancerClass, LoadBalancerIP string
				IPFamilies                        []string
			}
			Status serviceStatus
		}
		if err := json.Unmarshal(object, &from); err != nil || from.Spec.LoadBalancerClass != "" {
			return err
		}
		services = append(services, Service{
			Namespace: from.Metadata.Namespace, Name: from.Metadata.Name, UID: from.Metadata.UID,
			Version: from.Metadata.ResourceVersion, Created: from.Metadata.CreationTimestamp,
			Asks: from.Spec.LoadBalancerIP, Has: from.Status.addresses(),
			OnlyIPv6: slices.Equal(from.Spec.IPFamilies, []string{"IPv6"}), DualStack: len(from.Spec.IPFamilies) > 1,
		})
		return nil
	})
	return services, err
}

func (k Keeper) writeStatus(ctx context.Context, s Service, addresses []netip.Addr) error {
	ingress := []map[string]string{}
	for _, a := range addresses {
		ingress = append(ingress, map[string]string{"ip": a.String()})
	}
	body, err := json.Marshal(map[string]any{
		"metadata": map[string]string{"resourceVersion": s.Version},
		"status":   map[string]any{"loadBalancer": map[string]any{"ingress": ingress}},
	})
	if err != nil {
		return err
	}
	return k.API.Patch(ctx, "/api/v1/namespaces/"+s.Namespace+"/services/"+s.Name+"/status", kubeapi.MergePatch, string(body))
}

// createEvent fails with kubeapi.ErrConflict if there is one already that says the same.
func (k Keeper) createEvent(ctx context.Context, s Service, why string) error {
	path, body := kubeapi.Warning(kubeapi.Reference{APIVersion: "v1", Kind: "Service", Namespace: s.Namespace, Name: s.Name, UID: s.UID}, "NoAddress", why)
	return k.API.Create(ctx, path, body, nil)
}

// record is the ledger as it was read: the data of a ConfigMap, so that people can read it too.
type record struct {
	ledger  Ledger
	version string // empty: there is none yet
}

func (k Keeper) readLedger(ctx context.Context) (record, error) {
	var object struct {
		Metadata struct{ ResourceVersion string }
		Data     map[string]string
	}
	err := k.API.Get(ctx, ledgersPath+"/"+ledgerName, &object)
	if errors.Is(err, kubeapi.ErrNotFound) {
		return record{}, nil
	}
	ledger := Ledger{}
	for address, owner := range object.Data {
		ledger[parse(strings.ReplaceAll(address, "-", ":"))] = owner // people may write something else there, which does not last
	}
	return record{ledger, object.Metadata.ResourceVersion}, err
}

// writeLedger fails with kubeapi.ErrConflict if somebody has written it since it had that version. It changes
// the version in any case: an API server does not write what is there already.
func (k Keeper) writeLedger(ctx context.Context, version string, next Ledger) error {
	metadata := map[string]any{
		"namespace": ledgerSpace, "name": ledgerName, "annotations": map[string]string{"kuorum.dev/turn": rand.Text()},
	}
	if version != "" {
		metadata["resourceVersion"] = version
	}
	data := map[string]string{}
	for address, owner := range next {
		data[strings.ReplaceAll(address.String(), ":", "-")] = owner // a key may have no colon
	}
	body, err := json.Marshal(map[string]any{"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})
	if err != nil {
		return err
	}
	if version == "" {
		return k.API.Create(ctx, ledgersPath, string(body), nil)
	}
	return k.API.Update(ctx, ledgersPath+"/"+ledgerName, string(body))
}

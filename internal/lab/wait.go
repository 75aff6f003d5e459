package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/kubeapi"
	"kuorum/internal/pause"
)

const (
	pollAPI = 100 * time.Millisecond // how often a waiting `up` looks at the API
	askAPI  = 5 * time.Second        // the longest that one look may take
)

// whileItRuns is Lab.whileItRuns as a step: there is no lab yet when those are listed.
func (u *Up) whileItRuns(wait func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error { return u.lab.whileItRuns(ctx, wait) }
}

// whileItRuns ends a wait, and says why, when the lab's process has ended.
func (l *Lab) whileItRuns(ctx context.Context, wait func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	var watch sync.WaitGroup
	watch.Go(func() {
		_ = poll(ctx, pollAPI, l.gone) // it fails when the wait is over
		cancel()
	})
	err := wait(ctx)
	cancel()
	watch.Wait()
	if err == nil || l.gone() != nil {
		return err
	}
	return &cluster.Problem{
		What: fmt.Sprintf("the process of lab %q has ended, and its machines with it", l.Name), Log: l.path("lab.log"),
		Do: "kuorum up " + l.Name,
	}
}

func (u *Up) waitAPI(ctx context.Context) error {
	api, err := kubeapi.New(u.lab.Kubeconfig(), askAPI)
	if err != nil {
		return err
	}
	begun := time.Now()
	var astray error
	err = poll(ctx, pollAPI, func() error {
		err := api.Get(ctx, "/readyz", nil)
		if err == nil || time.Since(begun) <= patientWithNodes {
			return err
		}
		status, _ := u.lab.Status(ctx) // without an answer it has no machines, and is asked again
		if astray = status.tooManyAstray(u.lab.Nodes()); astray != nil {
			return nil
		}
		return err
	})
	return cmp.Or(astray, u.lab.late(ctx, "the API of lab "+u.lab.Name+" does not answer", err))
}

// nodeList is the part of a NodeList (v1) that says whether nodes are Ready.
type nodeList struct {
	Items []struct {
		Metadata struct {
			Name string `json:"name"`
		} `json:"metadata"`
		Status struct {
			Conditions []struct {
				Type    string `json:"type"`
				Status  string `json:"status"`
				Message string `json:"message"`
			} `json:"conditions"`
		} `json:"status"`
	} `json:"items"`
}

func (u *Up) waitNodes(ctx context.Context) error {
	api, err := kubeapi.New(u.lab.Kubeconfig(), askAPI)
	if err != nil {
		return err
	}
	begun := time.Now()
	var astray error
	err = poll(ctx, pollAPI, func() error {
		var list nodeList
		if err := api.Get(ctx, "/api/v1/nodes", &list); err != nil {
			return err
		}
		if err := missing(u.lab.Nodes(), list); err != nil {
			if time.Since(begun) > patientWithNodes {
				status, _ := u.lab.Status(ctx) // see waitAPI
				astray = status.astray(u.lab.Nodes().Spec.Nodes, 0)
			}
			if astray != nil {
				return nil
			}
			return err
		}
		status, err := u.lab.Status(ctx)
		if err != nil {
			return err
		}
		return starting(u.lab.Nodes(), status)
	})
	return cmp.Or(astray, u.lab.late(ctx, "not every node is Ready", err))
}

// patientWithNodes is how long `up` waits for nodes before it asks whether one waits for an address.
const patientWithNodes = 15 * time.Second

// astray is the problem of one of the nodes whose machines have other addresses, if they are more than can be spared.
func (s Status) astray(nodes []cluster.Node, spared int) error {
	var all []error
	for _, n := range nodes {
		if m, err := s.Machine(n.Name); err == nil && m.Agent != nil && m.Agent.Lost != "" {
			all = append(all, lost(m.Name, m.Agent))
		}
	}
	if len(all) <= spared {
		return nil
	}
	return all[0]
}

// tooManyAstray is nil while the others have a quorum and a server: then the API is worth waiting for.
func (s Status) tooManyAstray(spec *cluster.Spec) error {
	voters, servers := spec.EtcdNodes(), spec.Servers()
	return cmp.Or(s.astray(voters, cluster.MayLose(len(voters))), s.astray(servers, len(servers)-1))
}

// starting is nil when every kubelet is ready, but those of nodes that wait for their address. The API calls a
// node Ready for most of a minute after its machine has gone off, and so after it was switched on again.
func starting(spec *cluster.Spec, status Status) error {
	var errs []error
	for _, n := range spec.KubernetesNodes() {
		m, err := status.Machine(n.Name)
		switch {
		case err != nil:
			errs = append(errs, err)
		case m.Agent == nil:
			errs = append(errs, unready(m))
		case m.Agent.Lost == "" && !m.hasReady("kubelet"):
			errs = append(errs, fmt.Errorf("the kubelet of %s is not ready", n.Name))
		}
	}
	return errors.Join(errs...)
}

// hasReady tells whether the machine's agent says so of the component of that name.
func (m MachineStatus) hasReady(name string) bool {
	return m.Agent != nil && slices.ContainsFunc(m.Agent.Components, func(c cluster.ComponentStatus) bool { return c.Name == name && c.Phase == "ready" })
}

// missing is nil when every node of spec that is one of Kubernetes is Ready, else the names and reasons
// of those that are not.
func missing(spec *cluster.Spec, nodes nodeList) error {
	reasons := map[string]string{}
	for _, n := range nodes.Items {
		for _, c := range n.Status.Conditions {
			if c.Type == "Ready" && c.Status == "True" {
				reasons[n.Metadata.Name] = "ready"
			} else if c.Type == "Ready" {
				reasons[n.Metadata.Name] = c.Message
			}
		}
	}
	var errs []error
	for _, n := range spec.KubernetesNodes() {
		switch reason, ok := reasons[n.Name]; {
		case !ok:
			errs = append(errs, fmt.Errorf("%s has not registered", n.Name))
		case reason != "ready":
			errs = append(errs, fmt.Errorf("%s: %s", n.Name, reason))
		}
	}
	return errors.Join(errs...)
}

// The first pod proves that one can run. It is in kube-system, where no quota
// or security level of a user's can be in its way, and is removed again.
const (
	firstPodName = "kuorum-first-pod"
	podsPath     = "/api/v1/namespaces/kube-system/pods"
	firstPod     = `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"` + firstPodName + `","namespace":"kube-system"},"spec":{
		"automountServiceAccountToken":false,"terminationGracePeriodSeconds":0,"restartPolicy":"Never","tolerations":[{"operator":"Exists"}],
		"containers":[{"name":"pause","image":"` + component.PauseImage + `","imagePullPolicy":"Never"}]}}`
)

// podPhase is the part of a Pod (v1) that says whether it runs.
type podPhase struct {
	Status struct {
		Phase   string `json:"phase"`
		Reason  string `json:"reason"`
		Message string `json:"message"`
	} `json:"status"`
}

func (u *Up) waitPod(ctx context.Context) error {
	api, err := kubeapi.New(u.lab.Kubeconfig(), askAPI)
	if err != nil {
		return err
	}
	err = awaitFirstPod(ctx, api)
	cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
	defer cancel()
	if err != nil {
		_ = removeFirstPod(cleanup, api) // what is reported is why it does not run
		return u.lab.late(ctx, "a first pod does not run", err)
	}
	return poll(cleanup, pollAPI, func() error { return removeFirstPod(cleanup, api) })
}

// podAPI is what of a kubeapi.Client the first pod needs.
type podAPI interface {
	Get(ctx context.Context, path string, into any) error
	Create(ctx context.Context, path, body string, into any) error
	Delete(ctx context.Context, path string) error
}

// awaitFirstPod blocks until the first pod runs; one that has ended is made anew. The error has why the last one ended.
func awaitFirstPod(ctx context.Context, api podAPI) error {
	var ended error
	return poll(ctx, pollAPI, func() error {
		err := runFirstPod(ctx, api)
		if err == nil {
			return nil
		}
		if !errors.Is(err, errPodEnded) {
			return errors.Join(err, ended)
		}
		ended = err
		pause.For(ctx, time.Second) // a node without room on its disk would end ten a second
		return errors.Join(ended, removeFirstPod(ctx, api))
	})
}

// errPodEnded says that the first pod does not run any more. Its node has refused it, or it is an earlier one.
var errPodEnded = errors.New("the pod " + firstPodName + " has ended")

// runFirstPod is nil when the first pod, which it makes if there is none, runs.
func runFirstPod(ctx context.Context, api podAPI) error {
	var pod podPhase
	err := api.Get(ctx, podsPath+"/"+firstPodName, &pod)
	if errors.Is(err, kubeapi.ErrNotFound) {
		err = api.Create(ctx, podsPath, firstPod, &pod)
	}
	if err != nil {
		return err
	}
	switch now := pod.Status; now.Phase {
	case "Running":
		return nil
	case "Failed", "Succeeded":
		return fmt.Errorf("%w: %s", errPodEnded, cmp.Or(now.Message, now.Reason, now.Phase))
	default:
		return fmt.Errorf("the pod %s is %s", firstPodName, now.Phase)
	}
}

func removeFirstPod(ctx context.Context, api podAPI) error {
	err := api.Delete(ctx, podsPath+"/"+firstPodName+"?gracePeriodSeconds=0")
	if errors.Is(err, kubeapi.ErrNotFound) {
		return nil
	}
	return err
}

// late turns the end of a wait into a problem that names the cause: the
// deadline, or ^C, and what was missing then.
func (l *Lab) late(ctx context.Context, what string, err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
		return &cluster.Problem{
			What: what, Err: err, Exit: cluster.ExitTimeout,
			Do: fmt.Sprintf("kuorum list %s     (shows what each machine waits for)\n      kuorum logs NODE COMPONENT", l.Name),
		}
	}
	return err
}

// WaitReady blocks until every component of the machine is ready. It does not
// wait for a node whose machine has another address: that starts nothing.
func (l *Lab) WaitReady(ctx context.Context, name string) error {
	return l.whileItRuns(ctx, func(ctx context.Context) error { return l.waitReady(ctx, name) })
}

func (l *Lab) waitReady(ctx context.Context, name string) error {
	var astray *cluster.NodeStatus
	err := poll(ctx, 250*time.Millisecond, func() error {
		status, err := l.statusAsking(ctx, name)
		if err != nil {
			return err
		}
		m, err := status.Machine(name)
		if err != nil {
			return err
		}
		if m.Agent != nil && m.Agent.Lost != "" {
			astray = m.Agent
			return nil
		}
		return unready(m)
	})
	if astray != nil && err == nil {
		return lost(name, astray)
	}
	return l.late(ctx, "machine "+name+" is not ready", err)
}

func lost(name string, s *cluster.NodeStatus) error {
	return &cluster.Problem{
		What: fmt.Sprintf("machine %s is on, and its node starts nothing", name),
		Why:  fmt.Sprintf("the node's address %s is not on it: it has %s", s.Lost, strings.Join(s.Addresses, ", ")),
		Do:   "kuorum node address " + name + "=ADDRESS, with all nodes that have moved", Exit: cluster.ExitRefused,
	}
}

func unready(m MachineStatus) error {
	if m.Power != PowerOn {
		return fmt.Errorf("%s is off", m.Name)
	}
	if !m.Node {
		return nil // there is nothing to wait for: it was taken out of the cluster
	}
	if m.Agent == nil {
		return fmt.Errorf("the agent of %s does not answer: %s", m.Name, m.Error)
	}
	var errs []error
	for _, c := range m.Agent.Components {
		if c.Phase != "ready" {
			errs = append(errs, fmt.Errorf("%s is %s %s", c.Name, c.Phase, c.Message))
		}
	}
	return errors.Join(errs...)
}

package design

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"kuorum/internal/cluster"
	"kuorum/internal/sizing"
)

// Answers are what a person says of a cluster that is to be. Nobody has to say
// anything: fields that Unasked leaves alone get a default that suits the others.
type Answers struct {
	Name    string
	Purpose string
	Where   string

	Machines     int // at most; 0: as many as it takes
	Zones        Zones
	ZonesAre     string
	Survive      int // machines
	SurviveZones int
	Voters       int

	Apps      int
	Replicas  int // of each
	Kind      string
	Needs     string
	PodCPU    int // thousandths of a processor
	PodMemory int // MiB
	Traffic   string
	Growth    int // percent

	Disks           string
	Volumes         string
	Operator        string
	ServersTakePods string
	Compliance      []string

	Endpoint   string
	Network    string // of the machines
	APIAddress string
	RTT        cluster.Duration // between zones
}

// Open is a number that nobody has given, where 0 would be one.
const Open = -1

// Unasked are the answers of somebody who has said nothing.
func Unasked() Answers { return Answers{Survive: Open, SurviveZones: Open, Growth: Open} }

// Zones are failure domains and how many machines each has room for; 0: as many as it
// takes.
type Zones []Zone

// Zone is one of them.
type Zone struct {
	Name     string
	Machines int
}

// String writes zones as people give them: a=3,b=3.
func (z Zones) String() string {
	words := make([]string, len(z))
	for i, zone := range z {
		words[i] = zone.Name
		if zone.Machines > 0 {
			words[i] += fmt.Sprintf("=%d", zone.Machines)
		}
	}
	return strings.Join(words, ",")
}

// Value is one answer as text. It is what package pflag wants of a flag.
type Value interface {
	String() string
	Set(text string) error
	Type() string
}

// choice is one of some words.
type choice struct {
	to      *string
	options []Option
}

func (c choice) String() string { return *c.to }
func (c choice) Type() string   { return "word" }

func (c choice) Set(text string) error {
	var known []string
	for _, o := range c.options {
		if o.Word == text {
			*c.to = text
			return nil
		}
		known = append(known, o.Word)
	}
	return unknown(text, known)
}

func unknown(text string, known []string) error {
	return fmt.Errorf("%q is not one of %s%s", text, strings.Join(known, ", "), meant(text, known))
}

// meant asks for the word that was perhaps meant; empty: none is close.
func meant(text string, known []string) string {
	if close := cluster.Closest(text, known); close != "" {
		return fmt.Sprintf(", did you mean %q?", close)
	}
	return ""
}

// several are any of some words.
type several struct {
	to      *[]string
	options []Option
}

func (s several) String() string { return strings.Join(*s.to, ",") }
func (s several) Type() string   { return "words" }

func (s several) Set(text string) error {
	var chosen []string
	for word := range strings.SplitSeq(text, ",") {
		if word = strings.TrimSpace(word); word == "" || slices.Contains(chosen, word) {
			continue
		}
		one := ""
		if err := (choice{&one, s.options}).Set(word); err != nil {
			return err
		}
		chosen = append(chosen, one)
	}
	*s.to = chosen
	return nil
}

// number is a whole one. unit is what may follow it.
type number struct {
	to          *int
	least, most int
	unit        string
}

func (n number) String() string {
	if *n.to == Open || *n.to == 0 && n.least > 0 {
		return ""
	}
	return strconv.Itoa(*n.to) + n.unit
}

func (n number) Type() string { return "number" }

func (n number) Set(text string) error {
	value, err := strconv.Atoi(strings.TrimSuffix(text, n.unit))
	if err != nil || value < n.least || value > n.most {
		return fmt.Errorf("%q is not a number between %d%s and %d%s", text, n.least, n.unit, n.most, n.unit)
	}
	*n.to = value
	return nil
}

// quantity is what a pod asks for, as Kubernetes has it: 250m, 1.5, 512Mi.
type quantity struct {
	to    *int
	unit  string // of to
	units map[string]float64
	most  int
	such  string
}

func cpuQuantity(a *Answers) Value {
	return quantity{&a.PodCPU, "m", map[string]float64{"m": 1, "": 1000}, 256_000, "250m or 1.5"}
}

func memoryQuantity(a *Answers) Value {
	return quantity{&a.PodMemory, "Mi", map[string]float64{"Mi": 1, "Gi": 1 << 10, "Ti": 1 << 20}, 1 << 20, "512Mi or 2Gi"}
}

func (q quantity) Type() string { return "quantity" }

func (q quantity) String() string {
	if *q.to == 0 {
		return ""
	}
	return strconv.Itoa(*q.to) + q.unit
}

func (q quantity) Set(text string) error {
	digits := strings.TrimRight(text, "KMGTim")
	n, err := strconv.ParseFloat(digits, 64)
	n *= q.units[text[len(digits):]]
	if err != nil || n < 1 || n > float64(q.most) || math.IsNaN(n) {
		return fmt.Errorf("%q is not what a pod can ask for, such as %s", text, q.such)
	}
	*q.to = int(n)
	return nil
}

// zones are written as a,b,c, or with their machines: a=3,b=3.
type zones struct{ to *Zones }

func (z zones) String() string { return z.to.String() }
func (z zones) Type() string   { return "zones" }

// mostZones is far more than voters could be spread over.
const mostZones = 64

func (z zones) Set(text string) error {
	var all Zones
	for i, word := range strings.Split(text, ",") {
		zone, err := parseZone(word)
		name := zone.Name
		switch {
		case err != nil:
			return err
		case name == "":
			return fmt.Errorf("%q has a zone without a name: write a,b,c, or a=3,b=3,c=2", text)
		case slices.ContainsFunc(all, func(other Zone) bool { return other.Name == name }):
			return fmt.Errorf("zone %q is there twice", name)
		case i == mostZones:
			return fmt.Errorf("more than %d zones are no failure domains any more", mostZones)
		}
		if err := checkZone(name); err != nil {
			return err
		}
		all = append(all, zone)
	}
	*z.to = all
	return nil
}

func parseZone(word string) (Zone, error) {
	name, count, counted := strings.Cut(word, "=")
	name = strings.TrimSpace(name)
	if !counted {
		return Zone{Name: name}, nil
	}
	n, err := strconv.Atoi(strings.TrimSpace(count))
	if err != nil || n < 1 || n > sizing.MostNodes {
		return Zone{}, fmt.Errorf("%q is not a zone and its machines: write a,b,c, or a=3,b=3,c=2", word)
	}
	return Zone{Name: name, Machines: n}, nil
}

// checkZone takes what a cluster.yaml takes.
func checkZone(name string) error {
	s := cluster.Spec{Spec: cluster.Body{Nodes: []cluster.Node{{Name: "a", Role: cluster.RoleServer, Zone: name}}}}
	s.Default()
	if s.Validate() != nil {
		return fmt.Errorf("%q is not the name of a zone: use letters, digits, '-', '_' and '.'", name)
	}
	return nil
}

// text is anything that check takes.
type text struct {
	to    *string
	check func(string) error
}

func (t text) String() string { return *t.to }
func (t text) Type() string   { return "text" }

func (t text) Set(value string) error {
	if err := t.check(value); err != nil {
		return err
	}
	*t.to = value
	return nil
}

// checkName and checkAddress take what a cluster.yaml takes in that place.
func checkName(name string) error {
	_, err := cluster.New(name, 1, 0)
	if err != nil || name == "" {
		return fmt.Errorf("%q is no name: use lower-case letters, digits and '-', 40 at most", name)
	}
	return nil
}

func checkAddress(address string) error {
	s := cluster.Spec{Spec: cluster.Body{Endpoint: cluster.Endpoint{Type: cluster.EndpointAddress, Address: address}}}
	pods, services := sizing.Ranges(1, 1, rangeOfAPI(address)) // those of the design will make way too
	s.Spec.Network = cluster.Network{Pods: pods.String(), Services: services.String()}
	s.Default()
	if s.Validate() != nil {
		return fmt.Errorf("%q is not the address or name of a balancer, with a port or without", address)
	}
	return nil
}

// rangeOfAPI holds the API's address alone. It is not valid for a name, or for nothing.
func rangeOfAPI(address string) netip.Prefix {
	s := cluster.Spec{Spec: cluster.Body{Endpoint: cluster.Endpoint{Type: cluster.EndpointAddress, Address: address}}}
	api, _ := netip.ParseAddr(s.EndpointHost())
	return netip.PrefixFrom(api, api.BitLen())
}

func checkNetwork(network string) error {
	p, err := netip.ParsePrefix(network)
	if err != nil || !p.Addr().Is4() || p != p.Masked() || p.Bits() < 8 || p.Bits() > 29 {
		return fmt.Errorf("%q is no range such as 10.0.0.0/24: IPv4, /8 to /29", network)
	}
	return nil
}

// span is a time of up to 5 s.
type span struct{ to *cluster.Duration }

func (s span) Type() string { return "duration" }

func (s span) String() string {
	if *s.to == 0 {
		return ""
	}
	return s.to.String()
}

func (s span) Set(text string) error {
	d, err := time.ParseDuration(text)
	if err != nil || d <= 0 || d > 5*time.Second {
		return fmt.Errorf("%q is not a time of up to 5s, such as 2ms", text)
	}
	*s.to = cluster.Duration(d)
	return nil
}

// mostOfAll bounds numbers that only reckoning makes sense of.
const mostOfAll = math.MaxInt32

package cluster

import (
	"fmt"
	"math"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/validate/content"
)

// Backends of the pod network.
const (
	BackendVXLAN     = "vxlan" // the default
	BackendHostGW    = "host-gw"
	BackendWireGuard = "wireguard" // packets between nodes are encrypted
	backendNone      = "none"
)

// Bounds of etcd's timers and database. etcd itself refuses an election
// timeout above 50 s or below five heartbeats, and warns above 8 GiB.
const (
	minHeartbeat       = 5 * time.Millisecond
	maxHeartbeat       = 5 * time.Second
	maxElectionTimeout = 50 * time.Second
	electionBeats      = 5
	minQuotaMiB        = 64
	maxQuotaMiB        = 8192
)

// validator collects what is wrong with a spec. Paths are those of Parse.
type validator struct {
	spec   *Spec
	issues []issue
}

// Validate reports everything that is wrong with a spec on which Default was
// called. The error is a *Problem with ExitUsage; its Why has a line for each
// issue.
func (s *Spec) Validate() error {
	if issues := s.issues(); len(issues) > 0 {
		return report("the cluster's spec is not valid", "", issues)
	}
	return nil
}

func (s *Spec) issues() []issue {
	v := &validator{spec: s}
	v.issues = append(s.missingHead(), s.foreignHead()...)
	v.name("metadata.name", s.Metadata.Name)
	v.counts()
	v.nodes()
	v.network()
	v.endpoint()
	v.dns()
	v.etcd()
	v.kubernetes()
	v.registries()
	v.certificates()
	for i, code := range s.Spec.Accepts {
		v.name(item("spec.accepts", i), code)
	}
	if port := s.Spec.Lab.Port; port != 0 {
		v.between("spec.lab.port", port, 1024, 65535)
	}
	return v.issues
}

// missingHead and foreignHead check what tells a cluster.yaml from other
// files.
func (s *Spec) missingHead() []issue {
	var issues []issue
	if s.APIVersion == "" {
		issues = append(issues, issue{paths: []string{"apiVersion"}, text: fmt.Sprintf("missing: add \"apiVersion: %s\"", APIVersion)})
	}
	if s.Kind == "" {
		issues = append(issues, issue{paths: []string{"kind"}, text: fmt.Sprintf("missing: add \"kind: %s\"", Kind)})
	}
	return issues
}

func (s *Spec) foreignHead() []issue {
	var issues []issue
	if s.APIVersion != "" && s.APIVersion != APIVersion {
		issues = append(issues, issue{paths: []string{"apiVersion"}, text: fmt.Sprintf("%s is not known, this kuorum reads %q", quote(s.APIVersion), APIVersion)})
	}
	if s.Kind != "" && s.Kind != Kind {
		issues = append(issues, issue{paths: []string{"kind"}, text: fmt.Sprintf("%s is not known, this kuorum reads %q", quote(s.Kind), Kind)})
	}
	return issues
}

// refuse records that the field at path is wrong.
func (v *validator) refuse(path, format string, args ...any) {
	v.issues = append(v.issues, issue{paths: []string{path}, text: fmt.Sprintf(format, args...)})
}

// clash records that the fields at paths do not go together.
func (v *validator) clash(paths []string, format string, args ...any) {
	v.issues = append(v.issues, issue{paths: paths, text: fmt.Sprintf(format, args...)})
}

func (v *validator) between(path string, value, least, most int) {
	if value < least || value > most {
		v.refuse(path, "%d is not between %d and %d", value, least, most)
	}
}

func (v *validator) oneOf(path, value string, known ...string) {
	if !slices.Contains(known, value) {
		v.refuse(path, "%s is not one of %s%s", quote(value), strings.Join(known, ", "), didYouMean(value, known))
	}
}

// name checks the names that become host names and parts of file names.
func (v *validator) name(path, name string) {
	switch {
	case name == "":
		v.refuse(path, "missing: a name is required")
	case len(name) > maxNameBytes:
		v.refuse(path, "%s has %d characters, at most %d are possible", quote(name), len(name), maxNameBytes)
	case len(content.IsDNS1123Label(name)) > 0:
		v.refuse(path, "%s is not a name: use lower-case letters, digits and '-', with a letter or digit at both ends", quote(name))
	case name == "localhost":
		v.refuse(path, "\"localhost\" is every machine's name for itself: use another")
	}
}

func (v *validator) etcd() {
	e := v.spec.Spec.Etcd
	if e.External.given() {
		v.external(e)
		return
	}
	heartbeat, election := time.Duration(e.Heartbeat), time.Duration(e.ElectionTimeout)
	const heartbeatPath, electionPath = "spec.etcd.heartbeat", "spec.etcd.electionTimeout"
	heartbeatOK := v.millis(heartbeatPath, heartbeat, minHeartbeat, maxHeartbeat)
	electionOK := v.millis(electionPath, election, electionBeats*minHeartbeat, maxElectionTimeout)
	if heartbeatOK && electionOK && election < electionBeats*heartbeat {
		v.clash([]string{electionPath, heartbeatPath},
			"%v is less than %d heartbeats of %v: a follower would call an election because of a few late packets; use at least %v",
			election, electionBeats, heartbeat, electionBeats*heartbeat)
	}
	v.between("spec.etcd.quotaMiB", e.QuotaMiB, minQuotaMiB, maxQuotaMiB)
}

// external checks an etcd that somebody else runs. Its files are all named, or
// none of them: so it is kept where they mean nothing.
func (v *validator) external(e Etcd) {
	const path = "spec.etcd.external"
	v.endpoints(path+".endpoints", e.External.Endpoints)
	files := []struct{ name, value string }{{"ca", e.External.CA}, {"certificate", e.External.Certificate}, {"key", e.External.Key}}
	for _, f := range files {
		if f.value == "" && (e.External.CA != "" || e.External.Certificate != "" || e.External.Key != "") {
			v.refuse(path+"."+f.name, "missing: etcd is asked with all three files, ca, certificate and key")
		}
	}
	const theirs = "whoever runs that etcd sets this, not kuorum: leave it out"
	for _, f := range []struct {
		name string
		set  bool
	}{{"heartbeat", e.Heartbeat != 0}, {"electionTimeout", e.ElectionTimeout != 0}, {"quotaMiB", e.QuotaMiB != 0}} {
		if f.set {
			v.clash([]string{"spec.etcd." + f.name, path}, "%s", theirs)
		}
	}
	for i, n := range v.spec.Spec.Nodes {
		if n.Role == RoleEtcd {
			v.clash([]string{item(nodesPath, i) + ".role", etcdNodesPath, path}, "somebody else runs etcd: no node of this cluster does")
			return
		}
	}
}

func (v *validator) endpoints(path string, endpoints []string) {
	if len(endpoints) == 0 || len(endpoints) > maxServers {
		v.refuse(path, "%d endpoints are given: name that of each member of etcd, 1 to %d", len(endpoints), maxServers)
		return
	}
	first := map[string]string{}
	for i, text := range endpoints {
		at := item(path, i)
		if !isEndpoint(text) {
			v.refuse(at, "%s is not an endpoint such as https://192.0.2.1:2379", quote(text))
			continue
		}
		if other, twice := first[text]; twice {
			v.refuse(at, "%s is %s already", quote(text), other)
			continue
		}
		first[text] = at
	}
}

// isEndpoint takes https, a host, a port, and nothing else.
func isEndpoint(text string) bool {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "https" || text != "https://"+u.Host || u.Hostname() == "" {
		return false
	}
	port, err := strconv.ParseUint(u.Port(), 10, 16)
	if err != nil || port == 0 || strconv.FormatUint(port, 10) != u.Port() {
		return false
	}
	return isHost(u.Hostname())
}

// AllRegistries in a Mirror means those that no other mirror is for.
const AllRegistries = "*"

func (v *validator) registries() {
	const path = "spec.registries.mirrors"
	first := map[string]string{}
	for i, m := range v.spec.Spec.Registries.Mirrors {
		at := item(path, i)
		other, twice := first[m.Registry]
		switch {
		case m.Registry != AllRegistries && !isURL("https://"+m.Registry, "https") || strings.Contains(m.Registry, "/"):
			v.refuse(at+".registry", "%s is no registry such as docker.io or registry.example.org:5000, nor \"*\" for all", quote(m.Registry))
		case twice:
			v.refuse(at+".registry", "%s is that of %s already: give one mirror all endpoints", quote(m.Registry), other)
		}
		first[m.Registry] = at
		if len(m.Endpoints) == 0 {
			v.refuse(at+".endpoints", "missing: where the mirror is, such as https://mirror.example.org")
		}
		for j, endpoint := range m.Endpoints {
			switch u, err := url.Parse(endpoint); {
			case err == nil && u.User != nil:
				v.refuse(item(at+".endpoints", j), "%s has a user, and cluster.yaml is no place for passwords: a mirror gets those of a pod's imagePullSecrets", quote(endpoint))
			case !isURL(endpoint, "http", "https"):
				v.refuse(item(at+".endpoints", j), "%s is no URL such as https://mirror.example.org or http://192.0.2.1:5000", quote(endpoint))
			case slices.Index(m.Endpoints, endpoint) < j: // containerd would read none of them
				v.refuse(item(at+".endpoints", j), "%s is there already", quote(endpoint))
			}
		}
	}
}

// isURL takes one of the schemes, a host, and at most a port and a plain path.
func isURL(text string, schemes ...string) bool {
	u, err := url.Parse(text)
	if err != nil || !slices.Contains(schemes, u.Scheme) || u.RawPath != "" || text != u.Scheme+"://"+u.Host+u.Path {
		return false
	}
	if port, err := strconv.ParseUint(u.Port(), 10, 16); u.Port() != "" && (err != nil || port == 0) || strings.HasSuffix(u.Host, ":") {
		return false
	}
	return isHost(u.Hostname())
}

// isHost takes an IP address or a name. No name ends in a number (RFC 1123, 2.1): that is a mistyped address.
func isHost(text string) bool {
	_, err := netip.ParseAddr(text)
	last := text[strings.LastIndexByte(text, '.')+1:]
	return err == nil || len(content.IsDNS1123Subdomain(text)) == 0 && strings.Trim(last, "0123456789") != ""
}

// millis checks a duration that etcd takes as a number of milliseconds.
func (v *validator) millis(path string, d, least, most time.Duration) bool {
	if d < least || d > most {
		v.refuse(path, "%v is not between %v and %v", d, least, most)
		return false
	}
	if d%time.Millisecond != 0 {
		v.refuse(path, "%v is not a whole number of milliseconds", d)
		return false
	}
	return true
}

// maxUpstream is what CoreDNS' forward plugin takes.
const maxUpstream = 15

func (v *validator) dns() {
	d := v.spec.Spec.DNS
	if len(content.IsDNS1123Subdomain(d.Domain)) > 0 {
		v.refuse("spec.dns.domain", "%s is not a domain such as cluster.local", quote(d.Domain))
	}
	const addressPath = "spec.dns.address"
	address, wrong := ipv4Addr(d.Address)
	if wrong == "" {
		wrong = notForDNS(address)
	}
	if wrong != "" {
		v.refuse(addressPath, "%s", wrong)
	}
	if len(d.Upstream) > maxUpstream {
		v.refuse("spec.dns.upstream", "%d servers are too many: use at most %d", len(d.Upstream), maxUpstream)
		return
	}
	for i, upstream := range d.Upstream {
		path := item("spec.dns.upstream", i)
		a, err := netip.ParseAddr(upstream)
		switch {
		case err != nil || a.Zone() != "":
			v.refuse(path, "%s is not an IP address", quote(upstream))
		case a.IsUnspecified() || a.IsMulticast():
			v.refuse(path, "%s is not the address of a server", a)
		case a.Unmap() == address || a.Unmap() == v.spec.DNSServiceIP():
			v.clash([]string{path, addressPath}, "%s is the cluster's own DNS: it would ask itself", a)
		}
	}
}

// notForDNS says why an address cannot be that of the nodes' DNS.
func notForDNS(a netip.Addr) string {
	third := a.As4()[2]
	switch {
	case !linkLocal().Contains(a):
		return fmt.Sprintf("%s is not in %s: the address must mean the machine itself on every machine", a, linkLocal())
	case third == 0 || third == math.MaxUint8:
		return fmt.Sprintf("%s is reserved: use 169.254.1.0 to 169.254.254.255 (RFC 3927)", a)
	case a == netip.AddrFrom4([4]byte{169, 254, 169, 254}):
		return fmt.Sprintf("%s is where clouds answer their machines' questions: use another", a)
	}
	return ""
}

// Programs look for renewed certificates every five minutes, and a third of the
// life must be longer than that.
const minCertificateLife, maxCertificateLife = 20 * time.Minute, 5 * 365 * 24 * time.Hour

func (v *validator) certificates() {
	if life := time.Duration(v.spec.Spec.Certificates.Life); life < minCertificateLife || life > maxCertificateLife {
		v.refuse("spec.certificates.life", "%v is not between %v and %v", life, minCertificateLife, maxCertificateLife)
	}
}

// span checks a duration that is written as Go writes it.
func (v *validator) span(path string, d, least, most time.Duration) bool {
	if d < least || d > most {
		v.refuse(path, "%v is not between %v and %v", d, least, most)
		return false
	}
	return true
}

// span is a range of addresses, both ends included.
type span struct{ first, last netip.Addr }

// readSpan reads an address, or two with a hyphen; otherwise it says what is wrong.
func readSpan(text string) (span, string) {
	from, to, two := strings.Cut(text, "-")
	read, example := ipv4Addr, "192.0.2.10-192.0.2.19"
	if isFamily(from, netip.Addr.Is6) {
		read, example = ipv6Addr, "2001:2::10-2001:2::1f"
	}
	first, wrong := read(from)
	last := first
	if two && wrong == "" {
		last, wrong = read(to)
	}
	switch {
	case wrong != "":
		return span{}, wrong + ", nor a range such as " + example
	case last.Less(first):
		return span{}, quote(text) + " ends before it begins"
	}
	return span{first, last}, ""
}

func (s span) contains(a netip.Addr) bool { return s.first.Compare(a) <= 0 && a.Compare(s.last) <= 0 }

func (s span) overlaps(other span) bool { return s.contains(other.first) || other.contains(s.first) }

// appendTo adds the addresses of s to a pool, until that has one more than a pool may.
func (s span) appendTo(pool []netip.Addr) []netip.Addr {
	for a := s.first; a.IsValid() && len(pool) <= maxPool && s.contains(a); a = a.Next() {
		pool = append(pool, a)
	}
	return pool
}

package agent

// Paths at which a lead is handed over: that of a program, or the virtual IP.
const (
	LeadPath    = "/v1/leader/move"    // POST LeadOrder, answers LeadMoved; to the leader's agent; as a server or an administrator
	StandbyPath = "/v1/leader/standby" // POST LeadOrder; this server's standby starts again, and looks at the lease as it does, or prepares for the virtual IP; the same
)

// LeadVIP is the Program of a LeadOrder for the virtual IP.
const LeadVIP = "vip"

// LeadOrder asks that the program's lead, or the virtual IP, go to a server.
type LeadOrder struct {
	Program string `json:"program"`
	To      string `json:"to"` // a node's name
	// From is the node that has the virtual IP, for whoever is to take it over; only there.
	From string `json:"from,omitempty"`
	// NoIPv6 tells that From has lost that family, and can keep no connection of it.
	NoIPv6 bool `json:"noIPv6,omitempty"`
}

// LeadMoved is who leads after a LeadOrder. A third server may have been quicker: each
// looks at a free lease when its time comes.
type LeadMoved struct {
	Leader string `json:"leader"`
}

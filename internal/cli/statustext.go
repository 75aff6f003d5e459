package cli

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"kuorum/internal/cluster"
)

// briefStatus is the whole in one line.
func briefStatus(s cluster.Status) string {
	line := fmt.Sprintf("%s: %s; %s", s.Cluster, s.State, s.Quorum)
	var codes []string
	for _, f := range s.Findings {
		if f.Severity != cluster.SeverityInfo {
			codes = append(codes, strings.TrimSuffix(f.Code+" "+f.Node, " "))
		}
	}
	if len(codes) > 0 {
		line += "; " + strings.Join(codes, ", ")
	}
	return line
}

func writeStatus(w io.Writer, s cluster.Status) {
	fmt.Fprintf(w, "cluster %s: %s\n%s\n\n", s.Cluster, s.State, s.Quorum)
	writeNodes(w, s)
	fmt.Fprintf(w, "\nleaders:       %s\n", leadersText(s))
	if len(s.VIPs) > 0 {
		fmt.Fprintf(w, "virtual IP:    %s\n", strings.Join(s.VIPs, ", "))
	}
	if text := databaseText(s); text != "" {
		fmt.Fprintf(w, "database:      %s\n", text)
	}
	if text := certificatesText(s); text != "" {
		fmt.Fprintf(w, "certificates:  %s\n", text)
	}
	writeFindings(w, s.Findings)
}

func writeNodes(out io.Writer, s cluster.Status) {
	w := tabwriter.NewWriter(out, 0, 8, 3, ' ', 0)
	fmt.Fprintln(w, "NODE\tROLE\tREADY\tAPI\tETCD\tTERM\tINDEX\tLAG\tFSYNC P99\tDISK FREE\tCLOCK")
	for _, n := range s.Nodes {
		fmt.Fprintln(w, strings.Join(nodeRow(n, s), "\t"))
	}
	_ = w.Flush() // into memory
}

// nodeRow is one line of the table; a dash is what a node does not have or
// does not tell.
func nodeRow(n cluster.NodeReport, s cluster.Status) []string {
	row := []string{n.Name, string(n.Role), "-", "-", "-", "-", "-", "-", "-", "-", "-"}
	if n.Status == nil {
		row[2] = "no answer"
		return row
	}
	row[2], row[3] = readyWord(n.Status.Ready), componentWord(*n.Status, "kube-apiserver")
	if _, found := notReady(n); found && n.Status.Ready {
		row[2] = "NotReady" // as kubectl has it
	}
	copy(row[4:], etcdWords(n.Status.Etcd, s))
	if e := n.Status.External; e != nil {
		row[4] = reachText(*e)
	}
	if d := n.Status.Disk; d.SizeBytes > 0 {
		row[9] = bytesText(d.FreeBytes)
	}
	row[10] = clockWord(time.Duration(n.ClockOffset))
	return row
}

func readyWord(ready bool) string { //nolint:revive // a word for a flag
	if ready {
		return "yes"
	}
	return "no"
}

func componentWord(s cluster.NodeStatus, name string) string {
	for _, c := range s.Components {
		if c.Name == name {
			return c.Phase
		}
	}
	return "-"
}

// etcdWords are state, term, index, lag and fsync time of a member.
func etcdWords(e *cluster.EtcdStatus, s cluster.Status) []string {
	if e == nil {
		return nil
	}
	if e.Error != "" {
		return []string{"down"}
	}
	var newest uint64
	for _, n := range s.Nodes {
		if n.Status != nil && n.Status.Etcd != nil {
			newest = max(newest, n.Status.Etcd.AppliedIndex)
		}
	}
	word := "follower"
	switch {
	case e.Leader == "":
		word = "no leader"
	case e.Learner:
		word = "learner"
	case e.Leader == e.ID:
		word = "leader"
	}
	return []string{word, fmt.Sprint(e.Term), fmt.Sprint(e.AppliedIndex), fmt.Sprint(newest - e.AppliedIndex), measured(e.FsyncP99)}
}

// measured is a time with as many digits as a person reads; a dash for none.
func measured(d cluster.Duration) string {
	if d <= 0 {
		return "-"
	}
	return time.Duration(d).Round(100 * time.Microsecond).String()
}

func clockWord(offset time.Duration) string {
	if offset.Abs() < 100*time.Millisecond {
		return "ok"
	}
	return fmt.Sprintf("%+.1fs", offset.Seconds())
}

func leadersText(s cluster.Status) string {
	leader := s.Leader
	if leader == "" {
		leader = "nobody"
	}
	parts := []string{"etcd " + leader}
	for _, l := range s.Leaders {
		holder := l.Holder
		if holder == "" {
			holder = "nobody"
		}
		parts = append(parts, l.Name+" "+holder)
	}
	if l, there := vipLead(s); there {
		parts = append(parts, "virtual IP "+leaderText(l))
	}
	return strings.Join(parts, ", ")
}

// databaseText is the size of etcd's database where it is largest.
func databaseText(s cluster.Status) string {
	var largest *cluster.EtcdStatus
	for _, n := range s.Nodes {
		for _, e := range membersSeen(n) {
			if e.Error == "" && (largest == nil || e.DBBytes > largest.DBBytes) {
				largest = e
			}
		}
	}
	if largest == nil {
		return ""
	}
	return fmt.Sprintf("%s, %s in use, quota %s; revision %d; etcd %s",
		bytesText(largest.DBBytes), bytesText(largest.DBUsedBytes), bytesText(largest.QuotaBytes), largest.Revision, largest.Version)
}

func certificatesText(s cluster.Status) string {
	var first cluster.CertificateStatus
	node := ""
	for _, n := range s.Nodes {
		if n.Status == nil {
			continue
		}
		for _, c := range n.Status.Certificates {
			if node == "" || c.Until.Before(first.Until) {
				first, node = c, n.Name
			}
		}
	}
	if node == "" {
		return ""
	}
	return fmt.Sprintf("the first ends in %s (%s, %s)", lifeText(first.Until.Sub(s.Time)), node, first.File)
}

// lifeText is a long time in the largest unit that is not too coarse.
func lifeText(d time.Duration) string {
	switch {
	case d < 0:
		return "the past"
	case d < 2*time.Hour:
		return d.Round(time.Second).String()
	case d < 4*24*time.Hour:
		return fmt.Sprintf("%d hours", int(d.Hours()))
	}
	return fmt.Sprintf("%d days", int(d.Hours()/24))
}

func writeFindings(w io.Writer, findings []cluster.Finding) {
	for _, f := range findings {
		fmt.Fprintf(w, "\n%s: %s (%s)\n", f.Severity, f.What, f.Code)
		for _, part := range []struct{ label, text string }{{"why", f.Why}, {"do", f.Do}} {
			if part.text != "" {
				fmt.Fprintf(w, "  %-4s %s\n", part.label+":", part.text)
			}
		}
	}
}

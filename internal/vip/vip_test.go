package vip

import (
	"strings"
	"testing"

	"kuorum/internal/cluster"
)

func TestUnaware(t *testing.T) {
	report := func(name, config string) cluster.NodeReport {
		return cluster.NodeReport{Name: name, Status: &cluster.NodeStatus{Config: config}}
	}
	silent := cluster.NodeReport{Name: "cp2", Error: "no answer"}
	if err := unaware([]cluster.NodeReport{report("cp1", "new"), silent, report("cp3", "old")}, "cp3", "new"); err != nil {
		t.Error(err)
	}
	if err := unaware([]cluster.NodeReport{report("cp1", "old"), silent, report("cp3", "new")}, "cp3", "new"); err == nil || !strings.Contains(err.Error(), "cp1") {
		t.Errorf("got %v, want cp1 named", err)
	}
}

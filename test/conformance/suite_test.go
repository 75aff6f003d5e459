package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// TestInterrupt: specs clean up when a run is interrupted, though ginkgo does not tell them.
func TestInterrupt(t *testing.T) {
	dir := t.TempDir()
	ginkgo, begun, log := filepath.Join(dir, "ginkgo"), filepath.Join(dir, "begun"), filepath.Join(dir, "log")
	if err := syscall.Mkfifo(begun, 0o600); err != nil {
		t.Fatal(err)
	}
	const script = `#!/bin/sh
trap : INT
(trap 'echo clean; exit' INT; echo >"$1"; while :; do sleep 0.01; done)
`
	if err := os.WriteFile(ginkgo, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		_, _ = os.ReadFile(begun) // it waits for who writes
		cancel()
	}()
	_, err := place{}.watch(ctx, log, ginkgo, begun)
	if err == nil || !strings.Contains(err.Error(), "interrupted") {
		t.Errorf("an interrupted run: %v", err)
	}
	if said, err := os.ReadFile(log); err != nil || string(said) != "clean\n" {
		t.Errorf("the suite has said %q, %v", said, err)
	}
}

// stage is a place with scripts for kuorum and ginkgo. Its lab has one machine, with 38 mounts and 100 MiB at first.
type stage struct {
	place
	t *testing.T
}

// onStage has time pass at once.
func onStage(t *testing.T, test func(stage)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		top := t.TempDir()
		s := stage{place{top: top, dir: top, bin: filepath.Join(top, "bin"), results: filepath.Join(top, "results")}, t}
		s.labOf(os.Getpid())
		test(s)
	})
}

func (s stage) write(name, text string) {
	s.t.Helper()
	if err := os.MkdirAll(s.bin, 0o755); err != nil {
		s.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(s.bin, name), []byte(text), 0o755); err != nil {
		s.t.Fatal(err)
	}
}

// labOf makes a new lab, whose machine is that process.
func (s stage) labOf(pid int) {
	s.write("has", "16 38 92 100")
	s.write("kuorum", fmt.Sprintf(`#!/bin/sh
[ "$1" = list ] || exec cat "${0%%/*}/has"
echo '{"items": [{"machines": [{"name": "cp1", "pid": %d}]}]}'`, pid))
}

// expect runs what o says with a ginkgo that is that script, in which "ends NAME [HOW]" is a spec. want is a part of the error, or "<nil>".
func (s stage) expect(o options, script, want string) {
	s.t.Helper()
	s.write("ginkgo", `#!/bin/sh
cd "${0%/*}"
ends() { printf '%s\n' ---------- "[sig-x] $1 [sig-x]" "• ${2:+[$2] }[0.1 seconds]"; }
echo Will run 0 of 9 specs
case "$*" in *-1.xml*) ;; *) exit ;; esac
`+script)
	<-time.After(time.Second) // logs are named by it
	o.times = max(o.times, 1)
	if got := fmt.Sprint(s.runAll(s.t.Context(), o)); !strings.Contains(got, want) {
		s.t.Errorf("%+v with %q: %s, want %s", o, script, got, want)
	}
}

func TestVerdict(t *testing.T) {
	for script, want := range map[string]string{
		"ends a":                                 "<nil>",
		"ends a; ends b SKIPPED":                 "<nil>",
		"ends a; ends 'b [Conformance]' SKIPPED": "must pass",
		"ends b SKIPPED":                         "all specs have skipped",
		"":                                       "no spec was run",
		"ends a; exit 1":                         "though no spec has",
		"ends a FAILED; ends a; exit 1":          "1 specs failed",
	} {
		onStage(t, func(s stage) { s.expect(options{}, script, want) })
	}
	onStage(t, func(s stage) { s.expect(options{disruptive: true}, "ends a; ends b SKIPPED", "must pass") })
	onStage(t, func(s stage) { s.expect(options{network: "vxlan"}, "ends a; ends b SKIPPED", "must pass") })
}

func TestResumeDoesNotForgiveALeak(t *testing.T) {
	onStage(t, func(s stage) {
		s.expect(options{}, "ends a; echo 16 39 92 100 >has", "more than before")
		s.expect(options{resume: true}, "", "more than before")
	})
}

func TestResumeJudgesWhatItChooses(t *testing.T) {
	onStage(t, func(s stage) {
		s.expect(options{}, "ends good; ends bad FAILED; exit 1", "1 specs failed")
		s.expect(options{resume: true, skip: "bad"}, "", "<nil>")
		s.expect(options{resume: true}, "ends bad", "<nil>")
		s.expect(options{resume: true, focus: "typo"}, "", "no spec was run")
	})
}

func TestMemoryIsJudgedOfAWarmLab(t *testing.T) {
	const grows = "ends a; read _ _ _ m <has; echo 16 38 92 $((m+50)) >has"
	onStage(t, func(s stage) {
		s.expect(options{times: 2}, grows, "more than before")
		s.labOf(os.Getppid())
		s.expect(options{times: 3, resume: true}, grows, "<nil>")
		if first, err := os.ReadFile(filepath.Join(s.results, "summary.txt")); err != nil || !strings.Contains(string(first), "100, 150 MiB") {
			s.t.Errorf("the summary of the first run is %q, %v", first, err)
		}
	})
}

func TestNoOptionIsIgnored(t *testing.T) {
	for _, o := range []options{
		{},
		{times: 1, focus: "["},
		{times: 1, skip: "("},
		{times: 3, sctp: true},
		{times: 1, sctp: true, resume: true},
		{times: 1, smoke: true, focus: "DNS"},
		{times: 1, disruptive: true, network: "vxlan"},
	} {
		if _, err := o.choose(); err == nil {
			t.Errorf("%+v is taken", o)
		}
	}
	o := options{times: 1, disruptive: true, focus: "Etcd failure"}
	if _, err := o.choose(); err != nil || o.focus != "Etcd failure" {
		t.Errorf("the focus is %q, %v", o.focus, err)
	}
}

func TestUpdateReplacesItsPackage(t *testing.T) {
	s, packages := stage{place{bin: t.TempDir()}, t}, []string{"a"}
	t.Setenv("PATH", s.bin)
	dir := packagesDir(s.bin, packages)
	for _, file := range []string{"a_1_all.deb", "a_2_all.deb"} {
		s.write("apt-get", "#!/bin/sh\n: >"+filepath.Join(dir, file))
		err := fetch(t.Context(), s.bin, packages)
		if have, _ := filepath.Glob(filepath.Join(dir, "*.deb")); err != nil || len(have) != 1 || filepath.Base(have[0]) != file {
			t.Errorf("with %s there are %v, %v", file, have, err)
		}
	}
}

// TestEvidenceOfEachFailure stays, with the results of its run: also where the next call fails too.
func TestEvidenceOfEachFailure(t *testing.T) {
	kept := func(s stage, run, want int) {
		t.Helper()
		for _, name := range []string{"cp1.tar.gz", "events.yaml"} {
			if found, _ := filepath.Glob(filepath.Join(s.ofRun(run).results, "*", name)); len(found) != want {
				t.Errorf("run %d has %q, want %d of %s", run, found, want, name)
			}
		}
	}
	onStage(t, func(s stage) {
		s.expect(options{times: 2}, "if mkdir tried; then ends a; else ends a FAILED; fi", "1 specs failed")
		s.expect(options{times: 2, resume: true}, "ends a FAILED", "1 specs failed")
		kept(s, 1, 0)
		kept(s, 2, 2)
	})
}

func TestResumeSaysWhatWasNotRun(t *testing.T) {
	onStage(t, func(s stage) {
		s.expect(options{}, "ends a; ends b FAILED", "1 specs failed")
		s.expect(options{resume: true}, "ends b", "<nil>")
		if said, err := os.ReadFile(filepath.Join(s.results, "summary.txt")); err != nil || !strings.Contains(string(said), "1 had passed earlier") {
			t.Errorf("the summary is %q, %v", said, err)
		}
	})
}

func TestResumeRunsWhatHasNotPassed(t *testing.T) {
	const unlessSkipped = `for spec in a b c; do case "$*" in *"--skip=\[sig-x\] $spec"*) ;; *) ends $spec; echo $spec >>ran ;; esac; done`
	onStage(t, func(s stage) {
		s.expect(options{}, "ends a; ends b INTERRUPTED; exit 1", "failed")
		s.expect(options{resume: true}, unlessSkipped, "<nil>")
		if ran, err := os.ReadFile(filepath.Join(s.bin, "ran")); string(ran) != "b\nc\n" {
			t.Errorf("it ran %q, %v", ran, err)
		}
	})
}

func TestMemoryIsJudgedOfASecondTry(t *testing.T) {
	const tries = "if mkdir tried; then ends a FAILED; else ends a; echo 16 38 92 150 >has; fi"
	onStage(t, func(s stage) { s.expect(options{smoke: true}, tries, "more than before") })
}

func TestSpecsInAHurryRunAlone(t *testing.T) {
	const spec = "[sig-network] Services should fallback to local terminating endpoints when there are no ready endpoints with externalTrafficPolicy=Local"
	for _, c := range []struct {
		o    options
		want []int // the processes of the parts that would run it
	}{
		{options{procs: 8, focus: `\[sig-network\]`}, []int{1}},
		{options{procs: 8, focus: `\[sig-network\]`, skip: "terminating"}, nil},
		{options{procs: 8, focus: `\[Conformance\]`}, nil},
	} {
		var got []int
		for _, p := range c.o.parts() {
			forPlainSpecs := p.labels != "Serial" && p.file != "--focus-file="+floods
			if forPlainSpecs && (options{focus: p.focus, skip: p.skip}).chooses(spec) {
				got = append(got, p.procs)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%+v: it runs in parts of %v processes, want %v", c.o, got, c.want)
		}
	}
}

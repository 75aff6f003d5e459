package export

import (
	"strings"
	"testing"

	"kuorum/internal/cluster"
	"kuorum/internal/component"
)

// TestUnitsRunWhatKuorumRuns: the flags are those of kuorum, and each file that they, or
// the files themselves, name below /etc/kuorum is brought or made.
func TestUnitsRunWhatKuorumRuns(t *testing.T) {
	for name, p := range plans(t) {
		files := filesOf(t, p, ByHand)
		made, err := identities(p.Spec)
		if err != nil {
			t.Fatal(err)
		}
		for i, n := range p.Spec.Spec.Nodes {
			there := filesMade(made[i])
			for _, f := range files {
				if at, own := strings.CutPrefix(f.Path, "by-hand/"+n.Name+"/"); own {
					there["/"+at] = true
				}
			}
			m := component.Machine{Spec: p.Spec, Node: n, Bundle: programsDir, Kuorum: kuorumPath, Initial: component.Founders(p.Spec), Link: anyInterface}
			for _, c := range component.For(m) {
				unit := string(find(t, files, "by-hand/"+n.Name+"/etc/systemd/system/"+c.Name+".service").Data)
				_, command, _ := strings.Cut(unit, "\nExecStart=")
				for _, arg := range c.Args {
					if !strings.Contains(command, " \\\n    "+arg) && arg != "--endpoint-reconciler-type=none" {
						t.Errorf("%s: %s does not give %s the flag %s", name, n.Name, c.Name, arg)
					}
				}
				for _, word := range strings.FieldsFunc(command, func(r rune) bool { return strings.ContainsRune(" =\n\\", r) }) {
					if strings.HasPrefix(word, component.EtcDir+"/") && !there[word] {
						t.Errorf("%s: %s on %s needs %s, which nobody makes", name, c.Name, n.Name, word)
					}
				}
			}
		}
	}
}

// TestWeightOfUnits: what comes first does so between groups as it does between threads (sched(7) has the ratios).
func TestWeightOfUnits(t *testing.T) {
	for nice, want := range map[int]string{0: "", -10: "Nice=-10\nSlice=-.slice\nCPUWeight=931\n", -15: "Nice=-15\nSlice=-.slice\nCPUWeight=2842\n"} {
		text := string(render("unit.service", unit{component.Component{Name: "x", Nice: nice}, &cluster.Spec{}, cluster.Node{}}))
		if want == "" && strings.Contains(text, "CPUWeight") || !strings.Contains(text, want) {
			t.Errorf("nice %d: %s", nice, text)
		}
	}
}

func TestWordsForSystemd(t *testing.T) {
	for text, want := range map[string]string{
		"--name=cp1":                   "--name=cp1",
		"--controllers=*,tokencleaner": "--controllers=*,tokencleaner",
		"two words":                    `"two words"`,
		"50%":                          "50%%",
		"$HOME":                        "$$HOME",
		`a"b\c`:                        `"a\"b\\c"`,
		";":                            `";"`,
		"":                             `""`,
	} {
		if got := argument(text); got != want {
			t.Errorf("%q becomes %s instead of %s", text, got, want)
		}
	}
	if got := word("PRICE=$5"); got != "PRICE=$5" {
		t.Errorf("a variable of the environment becomes %s", got)
	}
}

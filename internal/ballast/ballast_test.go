package ballast

import "testing"

func TestSize(t *testing.T) {
	for name, c := range map[string]struct{ has, free, want int64 }{
		"a new node":                     {0, ample, whole},
		"room again":                     {slice, ample, whole},
		"it would get pods evicted":      {0, 540 << 20, 0},
		"kubelet can do without it":      {whole, 100 << 20, whole},
		"full":                           {whole, 0, whole - slice},
		"the last slice is still there":  {whole - slice, slice - 4096, whole - slice},
		"used up":                        {0, 0, 0},
		"somebody has made a larger one": {2 * whole, ample, 2 * whole},
	} {
		if got := size(c.has, c.free); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

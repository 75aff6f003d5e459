package cli

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"kuorum/internal/cluster"
	"kuorum/internal/host"
	"kuorum/internal/lab"
)

type logOptions struct {
	node, component string
	follow          bool
	tail            int
}

func (a *app) logsCommand() *cobra.Command {
	o := logOptions{}
	cmd := &cobra.Command{
		Use:   "logs NODE [COMPONENT]",
		Short: "What the components of a machine say, also while it is off",
		Example: `  kuorum logs cp1              the end of every component's log
  kuorum logs cp1 etcd -f      one of them, as it grows`,
		Args:              cobra.RangeArgs(1, 2),
		ValidArgsFunction: a.completeLogs,
		RunE: func(cmd *cobra.Command, args []string) error {
			o.node = args[0]
			if len(args) == 2 {
				o.component = args[1]
			}
			return a.logs(cmd.Context(), o)
		},
	}
	cmd.Flags().BoolVarP(&o.follow, "follow", "f", false, "go on as the logs grow")
	cmd.Flags().IntVar(&o.tail, "tail", -1, "lines from the end (default: all of one component, 10 of each)")
	return cmd
}

func (a *app) logs(ctx context.Context, o logOptions) error {
	l, err := a.open()
	if err != nil {
		return err
	}
	if _, ok := l.Spec.Node(o.node); !ok {
		return unknownNode(l, o.node)
	}
	disk := machineDisk(l.Disk(o.node))
	files, err := disk.logs()
	if err != nil {
		return err
	}
	if o.component != "" {
		path, ok := files[o.component]
		if !ok {
			return &cluster.Problem{
				What: fmt.Sprintf("machine %s has no log of %q", o.node, o.component),
				Why:  "it has " + strings.Join(sortedKeys(files), ", "), Exit: cluster.ExitUsage,
			}
		}
		files = map[string]string{o.component: path}
	} else if o.tail < 0 {
		o.tail = 10
	}
	t := tailer{disk: disk, out: a.process.Out, places: map[string]place{}, all: o.component == ""}
	for _, name := range sortedKeys(files) {
		if err := t.start(name, files[name], o.tail); err != nil {
			return err
		}
	}
	if !o.follow {
		return nil
	}
	return t.follow(ctx, files)
}

// machineDisk is a directory that no symbolic link leaves: a pod may have made one, and here it would lead to the host's files.
type machineDisk string

// Open implements fs.FS.
func (d machineDisk) Open(name string) (fs.File, error) { return d.open(name) }

// open refuses pipes, which would make it wait, and devices, which are the host's.
func (d machineDisk) open(name string) (*os.File, error) {
	root, err := os.OpenRoot(string(d))
	if err != nil {
		return nil, err
	}
	defer func() { _ = root.Close() }()
	if info, err := root.Stat(name); err == nil && !info.IsDir() && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is no regular file", name)
	}
	return root.Open(name)
}

// logs are the files of those on the disk by component; "console" is the init's.
func (d machineDisk) logs() (map[string]string, error) {
	files := map[string]string{"console": lab.ConsoleLog}
	entries, err := fs.ReadDir(d, lab.LogDir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("cannot list the logs of %s: %w", filepath.Base(string(d)), err)
	}
	for _, e := range entries {
		name, isLog := strings.CutSuffix(e.Name(), ".log")
		if isLog && e.Type().IsRegular() && !strings.HasPrefix(name, "audit-") { // an older part of the API server's, which names it by its date
			files[name] = filepath.Join(lab.LogDir, e.Name())
		}
	}
	return files, nil
}

func sortedKeys[V any](m map[string]V) []string {
	var keys []string
	for key := range m {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	return keys
}

// tailer prints files from some line on and goes on as they grow.
type tailer struct {
	disk   machineDisk
	out    io.Writer
	places map[string]place // by component
	all    bool             // logs are printed, those that begin later too, each line after its component
}

// place is how far a log has been printed.
type place struct {
	offset int64
	older  os.FileInfo // what had been rotated away last by then, if anything
}

// start prints the last lines of a log, all of them when lines is negative.
func (t *tailer) start(name, path string, lines int) error {
	_, last := t.lastPart(path)
	data, err := fs.ReadFile(t.disk, path)
	t.places[name] = place{offset: int64(len(data)), older: last}
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot read the log of %s: %w", name, err)
	}
	for _, part := range t.olderParts(path) {
		if lines >= 0 && bytes.Count(data, []byte("\n")) >= lines {
			break
		}
		older, err := fs.ReadFile(t.disk, part)
		if err != nil {
			break // it has just been removed, as the oldest
		}
		data = append(older, data...)
	}
	return t.write(name, host.LastLines(data, lines))
}

// olderParts are what was rotated away of a log, the last first: NAME.log.1 and so on, or NAME-DATE.log, as API servers
// call parts of their audit log.
func (t *tailer) olderParts(path string) []string {
	parts, _ := fs.Glob(t.disk, path+".[0-9]")
	dated, _ := fs.Glob(t.disk, strings.TrimSuffix(path, ".log")+"-[0-9]*.log") // the patterns are right
	slices.Reverse(dated)
	return append(parts, dated...)
}

// lastPart is the first of olderParts, or nothing.
func (t *tailer) lastPart(path string) (string, os.FileInfo) {
	for _, part := range t.olderParts(path) {
		if info, err := fs.Stat(t.disk, part); err == nil {
			return part, info
		}
	}
	return "", nil
}

func (t *tailer) write(name string, data []byte) error {
	if !t.all {
		_, err := t.out.Write(data)
		return err
	}
	lines := bufio.NewScanner(bytes.NewReader(data))
	lines.Buffer(nil, len(data)+1)
	for lines.Scan() {
		if _, err := fmt.Fprintf(t.out, "%-24s %s\n", name, lines.Text()); err != nil {
			return err
		}
	}
	return lines.Err()
}

// follow prints what is added until ctx ends or the machine is removed, also across a rotation.
func (t *tailer) follow(ctx context.Context, files map[string]string) error {
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		if _, err := os.Stat(string(t.disk)); errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if t.all {
			now, _ := t.disk.logs() // those that are known go on
			maps.Copy(files, now)
		}
		for _, name := range sortedKeys(files) {
			if err := t.grow(name, files[name]); err != nil {
				return err
			}
		}
	}
}

func (t *tailer) grow(name, path string) error {
	f, err := t.disk.open(path)
	if err != nil {
		return nil //nolint:nilerr // it does not exist yet, or no more
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return fmt.Errorf("cannot read the log of %s: %w", name, err)
	}
	at, rest := t.after(t.places[name], path, info.Size())
	data, err := io.ReadAll(io.NewSectionReader(f, at.offset, info.Size()-at.offset))
	if err != nil {
		return fmt.Errorf("cannot read the log of %s: %w", name, err)
	}
	at.offset += int64(len(data))
	t.places[name] = at
	return t.write(name, append(rest, data...))
}

// after is where to go on from p in a log that has that size now, and what was rotated away of it unseen. A new
// older part is a rotation once the log is shorter than that: it is emptied a moment after the copy is there.
func (t *tailer) after(p place, path string, size int64) (place, []byte) {
	part, last := t.lastPart(path)
	if last != nil && (p.older == nil || !os.SameFile(p.older, last)) && size < last.Size() {
		older, _ := fs.ReadFile(t.disk, part) // what is gone is gone
		return place{older: last}, older[min(p.offset, int64(len(older))):]
	}
	if size < p.offset { // somebody has emptied it
		p.offset = 0
	}
	return p, nil
}

func (a *app) completeLogs(cmd *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
	if len(args) != 1 {
		return a.completeNodes(cmd, args, word)
	}
	l, err := a.open()
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	files, err := machineDisk(l.Disk(args[0])).logs()
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	return sortedKeys(files), cobra.ShellCompDirectiveNoFileComp
}

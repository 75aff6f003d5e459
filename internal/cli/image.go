package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"kuorum/internal/cluster"
	"kuorum/internal/lab"
)

func (a *app) imageCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "image",
		Short: "Container images on the machines",
		Args:  cobra.NoArgs,
		RunE:  func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(&cobra.Command{
		Use:   "import FILE...",
		Short: "Give image archives (OCI or docker, plain or gzip) to every machine",
		Long: `Give image archives (OCI or docker, plain or gzip) to every machine.

Machines that are off are left out and named: the exit code is 3 then.`,
		Example: `  docker save -o app.tar app:1 && kuorum image import app.tar
  kubectl create deployment app --image app:1`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return a.importImages(cmd.Context(), args) },
	})
	return cmd
}

// importImages checks every archive before any machine is given one.
func (a *app) importImages(ctx context.Context, files []string) error {
	l, err := a.open()
	if err != nil {
		return err
	}
	names := map[string][]string{}
	for _, file := range files {
		images, err := lab.CheckImage(file)
		if err != nil {
			return err
		}
		names[file] = images
	}
	status, err := l.Power(ctx)
	if err != nil {
		return err
	}
	if _, err := someMachine(status); err != nil {
		return err
	}
	on, off := byPower(withPods(status))
	for _, file := range files {
		if err := a.importImage(ctx, l, on, file, names[file]); err != nil {
			return err
		}
	}
	return leftOut(l.Name, off, files)
}

// byPower are the machines that are on, and the names of the others.
func byPower(machines []lab.MachineStatus) (on []lab.MachineStatus, off []string) {
	for _, m := range machines {
		if m.Power == lab.PowerOn {
			on = append(on, m)
		} else {
			off = append(off, m.Name)
		}
	}
	return on, off
}

// leftOut is a problem if machines of that lab were off: pods that come to them later would not find the images.
func leftOut(name string, off, files []string) error {
	if len(off) == 0 {
		return nil
	}
	return &cluster.Problem{
		What: "not imported on " + strings.Join(off, ", "), Why: "what is off is given no image, nor when it starts",
		Do: "kuorum up " + name + " && kuorum image import " + strings.Join(files, " "), Exit: cluster.ExitDegraded,
	}
}

func (a *app) importImage(ctx context.Context, l *lab.Lab, machines []lab.MachineStatus, file string, images []string) error {
	keepRunning()
	group, inner := errgroup.WithContext(ctx)
	for _, m := range machines {
		group.Go(func() error { return l.ImportImage(inner, m, file, images) })
	}
	if err := group.Wait(); err != nil {
		return &cluster.Problem{What: "cannot give " + file + " to every machine", Err: err, Do: "kuorum image import " + file}
	}
	var full []string
	for _, image := range images {
		full = append(full, lab.FullImageName(image))
	}
	for _, m := range machines {
		a.talk("%s: %s\n", m.Name, strings.Join(full, " "))
	}
	_, err := fmt.Fprintln(a.process.Out, file)
	return err
}

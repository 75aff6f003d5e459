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
	for _, file := range files {
		if err := a.importImage(ctx, l, status, file, names[file]); err != nil {
			return err
		}
	}
	return leftOut(status, files)
}

// leftOut is a problem if machines were off: pods that come to them later would not find the images.
func leftOut(status lab.Status, files []string) error {
	var off []string
	for _, m := range withPods(status) {
		if m.Power != lab.PowerOn {
			off = append(off, m.Name)
		}
	}
	if len(off) == 0 {
		return nil
	}
	return &cluster.Problem{
		What: "not imported on " + strings.Join(off, ", "), Why: "what is off is given no image, nor when it starts",
		Do: "kuorum up " + status.Name + " && kuorum image import " + strings.Join(files, " "), Exit: cluster.ExitDegraded,
	}
}

func (a *app) importImage(ctx context.Context, l *lab.Lab, status lab.Status, file string, images []string) error {
	keepRunning()
	machines := withPods(status)
	group, inner := errgroup.WithContext(ctx)
	for _, m := range machines {
		if m.Power == lab.PowerOn {
			group.Go(func() error { return l.ImportImage(inner, m, file, images) })
		}
	}
	if err := group.Wait(); err != nil {
		return &cluster.Problem{What: "cannot give " + file + " to every machine", Err: err, Do: "kuorum image import " + file}
	}
	var full []string
	for _, image := range images {
		full = append(full, lab.FullImageName(image))
	}
	for _, m := range machines {
		if m.Power == lab.PowerOn {
			a.talk("%s: %s\n", m.Name, strings.Join(full, " "))
		}
	}
	_, err := fmt.Fprintln(a.process.Out, file)
	return err
}

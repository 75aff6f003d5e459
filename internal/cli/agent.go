package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"kuorum/internal/addresspool"
	"kuorum/internal/cluster"
	"kuorum/internal/component"
	"kuorum/internal/endpoint"
	"kuorum/internal/host"
	"kuorum/internal/kubeapi"
	"kuorum/internal/lab"
	"kuorum/internal/node"
	"kuorum/internal/podnet"
	"kuorum/internal/relay"
	"kuorum/internal/spool"
	"kuorum/internal/supervise"
	"kuorum/internal/vrrp"
)

func (a *app) agentCommand() *cobra.Command {
	var options node.Options
	var stop bool
	cmd := &cobra.Command{
		Use:   "agent",
		Short: "The node agent: keeps the components of this machine running",
		Long: `Runs the node that /etc/kuorum describes; where there is none, it waits until kuorum join has
made the machine one. SIGTERM ends its pods, stops its components in reverse
order and ends it; SIGUSR1, or a crash, ends the agent alone and leaves them to
the next one. It pings systemd's watchdog, if its unit has WatchdogSec.`,
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ctx, cancel := context.WithCancel(cmd.Context())
			defer cancel()
			if stop {
				cancel()
			}
			return a.agent(ctx, options)
		},
	}
	cmd.Flags().BoolVar(&stop, "stop", false, "begin as after SIGTERM: stop what an earlier agent has left running, and end")
	cmd.Flags().StringVar(&options.Bundle, "bundle", "", "directory of the unpacked bundle")
	cmd.Flags().IntVar(&options.Machines, "machines", 0, "how many machines of a lab share this computer; 0: it is the node's own")
	return cmd
}

func (a *app) agent(ctx context.Context, options node.Options) error {
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("cannot find our own program: %w", err)
	}
	leave := make(chan os.Signal, 1)
	signal.Notify(leave, syscall.SIGUSR1)
	defer signal.Stop(leave)
	lock, err := onlyAgent(context.WithoutCancel(ctx))
	if err != nil {
		return err
	}
	defer func() { _ = lock.Close() }() // the end of the process releases it anyway
	running, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	go func() {
		select {
		case <-leave:
			cancel()
		case <-running.Done():
		}
	}()
	if options.Machines == 0 && host.CanLowerOOMScore() {
		if err := host.OutlivePods(); err != nil { // in a container that has the right for itself only
			a.logger().Warn("pods may outlive this node's programs", "error", err)
		}
	}
	if err := host.ShareOpenFiles(); err != nil {
		a.logger().Warn("pods may have few open files", "error", err)
	}
	options.Version, options.Kuorum, options.Log, options.Stop = release, exe, a.logger(), ctx.Done()
	options.Pinger = supervise.NewPinger(a.process.Env)
	return node.Run(running, options)
}

// agentLock is held by this machine's agent, from its start to its end.
const agentLock = component.RunDir + "/node.lock"

// onlyAgent comes before anything is touched: a second one would replace the links and sockets of the first before it found its
// components taken. A predecessor that was killed takes a moment to vanish.
func onlyAgent(ctx context.Context) (io.Closer, error) {
	limited, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	lock, err := host.AwaitLock(limited, agentLock)
	if errors.Is(err, host.ErrLocked) {
		return nil, &cluster.Problem{What: "an agent runs on this machine already", Do: "kuorum status tells how it is", Exit: cluster.ExitRefused}
	}
	return lock, err
}

func (a *app) endpointCommand() *cobra.Command {
	var file, services string
	cmd := &cobra.Command{
		Use:    "endpoint",
		Short:  "The API balancer of this machine",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.endpoint(cmd.Context(), file, services)
		},
	}
	cmd.Flags().StringVar(&file, "config", "", "configuration file")
	cmd.Flags().StringVar(&services, "services", "", "file with the addresses of Services that this machine may hold")
	cmd.AddCommand(&cobra.Command{
		Use:   "repeat",
		Short: "Speak for the virtual router while that gets no processor (started by it)",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return vrrp.Repeat(cmd.Context(), a.process.In, os.Stdout, a.logger())
		},
	})
	return cmd
}

// endpoint keeps what must outlive the agent: the API's address, and those of Services.
func (a *app) endpoint(ctx context.Context, file, services string) error {
	relay.AddProcessor()
	spooled := spool.New(a.process.Err)
	defer spooled.Close()
	log := loggerTo(spooled)
	repeaters := func(router vrrp.Config) vrrp.Repeater { return vrrp.NewRepeater(router, log) }
	if services == "" {
		return endpoint.Run(ctx, file, repeaters, log)
	}
	place, err := addresspool.ReadPlace(services)
	if err != nil {
		return err
	}
	api := kubeapi.Lazy{Kubeconfig: place.Kubeconfig, Patience: 10 * time.Second} // the API's clients must not depend on that file
	ctx, cancel := context.WithCancel(ctx)
	var holding sync.WaitGroup
	defer holding.Wait()
	defer cancel()
	holding.Go(func() { place.Hold(ctx, api, repeaters, log) })
	return endpoint.Run(ctx, file, repeaters, log)
}

// policyPlugin is what containerd calls by its name for each pod that starts or ends, see podnet. It is no command: to make
// all of those first would cost each pod 2 ms of a processor.
func (a *app) policyPlugin() (exitCode int) {
	if podnet.MachineGate.Plugin(a.context, a.process.Env, a.process.In, a.process.Out) != nil {
		return cluster.ExitError // the runtime reads the reason from stdout
	}
	return cluster.ExitOK
}

// labProcess is what `up` starts in the background.
func (a *app) labProcess() *cobra.Command {
	var state, bundleDir string
	cmd := &cobra.Command{
		Use:    "process NAME",
		Short:  "The background process of a lab (started by up)",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			relay.AddProcessor()
			exe, err := os.Executable()
			if err != nil {
				return fmt.Errorf("cannot find our own program: %w", err)
			}
			return lab.Store{Root: state, Exe: exe}.Serve(cmd.Context(), args[0], bundleDir, a.logger())
		},
	}
	cmd.Flags().StringVar(&state, "state", "", "where labs live")
	cmd.Flags().StringVar(&bundleDir, "bundle", "", "directory of the unpacked bundle")
	return cmd
}

// machineCommand is what the lab process starts in a machine's namespaces.
func (a *app) machineCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "machine", Short: "A lab machine's first process (started by the lab)", Hidden: true, Args: cobra.NoArgs}
	cmd.AddCommand(
		&cobra.Command{Use: "wait", Args: cobra.NoArgs, RunE: func(*cobra.Command, []string) error { return lab.WaitForPower() }},
		&cobra.Command{Use: "init", Args: cobra.NoArgs, RunE: func(*cobra.Command, []string) error {
			// Taken, not ignored: the agent would ignore them as well until it listens.
			signal.Notify(make(chan os.Signal, 1), syscall.SIGTERM, os.Interrupt, syscall.SIGHUP)
			return lab.Init(a.logger())
		}},
	)
	return cmd
}

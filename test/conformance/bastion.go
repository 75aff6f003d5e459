package main

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"
)

// bastion lets specs into machines as they enter those of a cloud: by SSH. It stands for the host in
// front of them and for the servers on them, so that nothing listens on a machine which it would not have
// otherwise. See RFC 4254 for the names of channels and requests.
type bastion struct {
	config   *ssh.ServerConfig
	machines map[string]string // names by addresses
	// run is a command of a shell on a machine.
	run func(ctx context.Context, machine, command string) *exec.Cmd
	// restart switches a machine off, with these flags of kuorum lab stop, and on again. It returns at once.
	restart func(machine string, flags ...string)
}

// admit makes the key of the only client there is, and writes it to file.
func admit(file string) (*ssh.ServerConfig, error) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	block, err := ssh.MarshalPrivateKey(private, "")
	if err != nil {
		return nil, err
	}
	signer, err := ssh.NewSignerFromKey(private)
	if err != nil {
		return nil, err
	}
	config := &ssh.ServerConfig{PublicKeyCallback: func(_ ssh.ConnMetadata, key ssh.PublicKey) (*ssh.Permissions, error) {
		if offered, ok := key.(ssh.CryptoPublicKey); ok && public.Equal(offered.CryptoPublicKey()) {
			return nil, nil
		}
		return nil, errors.New("not the key of this run")
	}}
	config.AddHostKey(signer) // specs do not ask whose it is
	return config, os.WriteFile(file, pem.EncodeToMemory(block), 0o600)
}

// serve answers until the listener is closed.
func (b *bastion) serve(ctx context.Context, listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		go b.answer(ctx, conn, "")
	}
}

// answer speaks for a machine, or for the bastion itself if there is no name.
func (b *bastion) answer(ctx context.Context, conn net.Conn, machine string) {
	defer func() { _ = conn.Close() }()
	client, channels, requests, err := ssh.NewServerConn(conn, b.config)
	if err != nil {
		return // the client has the reason
	}
	defer func() { _ = client.Close() }()
	go ssh.DiscardRequests(requests)
	for channel := range channels {
		switch {
		case machine == "" && channel.ChannelType() == "direct-tcpip":
			go b.forward(ctx, channel)
		case machine != "" && channel.ChannelType() == "session":
			go b.session(ctx, channel, machine)
		default:
			_ = channel.Reject(ssh.UnknownChannelType, "not here")
		}
	}
}

// forward answers in place of the machine that the client wants to be connected to.
func (b *bastion) forward(ctx context.Context, asked ssh.NewChannel) {
	var to struct {
		Host       string
		Port       uint32
		Origin     string
		OriginPort uint32
	}
	if err := ssh.Unmarshal(asked.ExtraData(), &to); err != nil || b.machines[to.Host] == "" {
		_ = asked.Reject(ssh.ConnectionFailed, "no machine has the address "+to.Host)
		return
	}
	channel, requests, err := asked.Accept()
	if err != nil {
		return
	}
	go ssh.DiscardRequests(requests)
	near, far := net.Pipe()
	go func() {
		_, _ = io.Copy(near, channel)
		_ = near.Close()
	}()
	go func() {
		_, _ = io.Copy(channel, near)
		_ = channel.Close()
	}()
	b.answer(ctx, far, b.machines[to.Host])
}

// session runs the one command that a client has for it.
func (b *bastion) session(ctx context.Context, asked ssh.NewChannel, machine string) {
	channel, requests, err := asked.Accept()
	if err != nil {
		return
	}
	defer func() { _ = channel.Close() }()
	for request := range requests {
		var wish struct{ Command string }
		if request.Type != "exec" || ssh.Unmarshal(request.Payload, &wish) != nil {
			_ = request.Reply(false, nil)
			continue
		}
		_ = request.Reply(true, nil)
		status := b.obey(ctx, machine, wish.Command, channel)
		_, _ = channel.SendRequest("exit-status", false, ssh.Marshal(struct{ Status uint32 }{status}))
		return
	}
}

// obey runs a command on a machine. What would end the kernel is a fault of the lab's instead: the
// machines have that of this computer.
func (b *bastion) obey(ctx context.Context, machine, command string, channel ssh.Channel) (status uint32) {
	switch {
	case strings.Contains(command, "/proc/sysrq-trigger"):
		b.restart(machine, "--power")
		return 0
	case strings.Contains(command, "sudo reboot"):
		b.restart(machine)
		return 0
	}
	cmd := b.run(ctx, machine, command)
	cmd.Stdout, cmd.Stderr = channel, channel.Stderr()
	err := cmd.Run()
	if ended, ok := errors.AsType[*exec.ExitError](err); ok {
		return uint32(max(ended.ExitCode(), 1)) //nolint:gosec // a status is small
	}
	if err != nil {
		_, _ = fmt.Fprintln(channel.Stderr(), err)
		return 255 // as ssh itself says it
	}
	return 0
}

// giveSudo writes one that does nothing to a machine's own disk, and tries it: specs are root there, and call it all the
// same, some in a loop without an end. iptables is this computer's.
const giveSudo = `mkdir -p /usr/local/sbin && cd /usr/local/sbin && printf '#!/bin/sh\nexec "$@"\n' >sudo && chmod +x sudo && sudo iptables --version`

// openBastion serves the lab's machines to specs, which find it by their environment.
func (p place) openBastion(ctx context.Context) error {
	machines, err := p.machines(ctx)
	if err != nil {
		return err
	}
	for _, m := range machines {
		if out, err := p.onMachine(ctx, m.Name, giveSudo).CombinedOutput(); err != nil {
			return fmt.Errorf("specs could not call sudo iptables on %s: %w\n%s", m.Name, err, out)
		}
	}
	key := filepath.Join(p.dir, "ssh.key")
	config, err := admit(key)
	if err != nil {
		return err
	}
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", bastionAddress)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	b := &bastion{config: config, machines: map[string]string{}, run: p.onMachine}
	for _, m := range machines {
		b.machines[m.Address] = m.Name
	}
	b.restart = func(machine string, flags ...string) { go p.restart(ctx, machine, flags) }
	go b.serve(ctx, listener)
	return errors.Join(os.Setenv("KUBE_SSH_BASTION", bastionAddress), os.Setenv("KUBE_SSH_KEY_PATH", key), os.Setenv("KUBE_SSH_USER", "root"))
}

// onMachine is a shell's command on a machine.
func (p place) onMachine(ctx context.Context, machine, command string) *exec.Cmd {
	return p.program(ctx, "-c", labName, "lab", "console", machine, "--", "sh", "-c", command)
}

// restart leaves a machine off for as long as a computer takes to start.
func (p place) restart(ctx context.Context, machine string, flags []string) {
	if err := p.kuorum(ctx, append([]string{"-c", labName, "lab", "stop", machine}, flags...)...); err != nil {
		return // it has said why, and the spec will miss it
	}
	select {
	case <-time.After(time.Minute):
		_ = p.kuorum(ctx, "-c", labName, "lab", "start", machine)
	case <-ctx.Done():
	}
}

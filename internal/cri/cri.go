// Package cri asks a machine's container runtime whether it answers, and for what it takes to end kubelet's containers without kubelet (ADR 0064).
package cri

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// maxAnswer is kubelet's own limit, in bytes.
const maxAnswer = 16 << 20

// Runtime is one that listens at a socket. Its methods block until it answers or their context ends, and fail at once
// while nobody listens. They may be called from several goroutines.
type Runtime struct{ conn *grpc.ClientConn }

// New connects with nobody yet. The caller closes the result.
func New(socket string) (*Runtime, error) {
	conn, err := grpc.NewClient("unix://"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxAnswer)))
	if err != nil {
		return nil, fmt.Errorf("cannot use the container runtime at %s: %w", socket, err)
	}
	return &Runtime{conn}, nil
}

// Close ends the connection, and all calls on it.
func (r *Runtime) Close() { _ = r.conn.Close() } // it fails the second time only

// Ping asks for its version, which takes neither disk nor containers.
func (r *Runtime) Ping(ctx context.Context) error {
	return r.call(ctx, "Version", &message{}, &message{})
}

// Running lists the containers that do, without those that hold the pods' namespaces.
func (r *Runtime) Running(ctx context.Context) ([]*Container, error) {
	var answer listResponse
	err := r.call(ctx, "ListContainers", &listRequest{Filter: &filter{&state{running}}}, &answer)
	return answer.Containers, err
}

// Sandbox is that of a Container.
func (r *Runtime) Sandbox(ctx context.Context, id string) (Sandbox, error) {
	var answer sandboxResponse
	if err := r.call(ctx, "PodSandboxStatus", &idRequest{ID: id}, &answer); err != nil || answer.Status == nil {
		return Sandbox{}, err
	}
	return Sandbox{Address: cmp.Or(answer.Status.Network, &sandboxNetwork{}).IP, Labels: answer.Status.Labels}, nil
}

// RemoveSandbox kills what runs in one, and removes it with its containers. The pod's volumes and the files of its logs are kubelet's, and stay.
func (r *Runtime) RemoveSandbox(ctx context.Context, id string) error {
	return r.call(ctx, "RemovePodSandbox", &idRequest{ID: id}, &message{})
}

// Failed tells whether a container has ended with another code than 0.
func (r *Runtime) Failed(ctx context.Context, id string) (bool, error) {
	var answer containerResponse
	err := r.call(ctx, "ContainerStatus", &idRequest{ID: id}, &answer)
	return answer.Status != nil && answer.Status.Code != 0, err
}

// Exec runs a command in a container. It fails unless that ends with the code 0.
func (r *Runtime) Exec(ctx context.Context, id string, command []string) error {
	var answer execResponse
	if err := r.call(ctx, "ExecSync", &execRequest{ID: id, Command: command}, &answer); err != nil || answer.Code == 0 {
		return err
	}
	return fmt.Errorf("exit code %d: %.200q", answer.Code, bytes.TrimSpace(answer.Stderr))
}

// Stop sends a container's first process the stop signal of its image, and kills it after grace, which is rounded to seconds.
// It returns when that has ended; one that has ended before is no error.
func (r *Runtime) Stop(ctx context.Context, id string, grace time.Duration) error {
	return r.call(ctx, "StopContainer", &stopRequest{ID: id, Seconds: int64(grace.Round(time.Second) / time.Second)}, &message{})
}

func (r *Runtime) call(ctx context.Context, method string, request, answer any) error {
	if err := r.conn.Invoke(ctx, "/runtime.v1.RuntimeService/"+method, request, answer); err != nil {
		return fmt.Errorf("cannot call %s of the container runtime: %w", method, err)
	}
	return nil
}

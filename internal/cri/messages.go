package cri

// These are the fields that count here of the messages of runtime.v1 (k8s.io/cri-api), whose numbers never change.
// protobuf reads and writes them by their tags, and skips the others.

// message has the methods by which gRPC knows one; alone it is one without fields.
type message struct{}

func (*message) ProtoMessage()  {}
func (*message) Reset()         {} // each answer is read into a new one
func (*message) String() string { return "a message of the CRI" }

// Container is one that kubelet has made. That notes in Labels whose it is, and in Annotations how it is to be ended.
type Container struct {
	ID          string            `protobuf:"bytes,1,opt,name=id,proto3"`
	Sandbox     string            `protobuf:"bytes,2,opt,name=pod_sandbox_id,proto3"`
	Labels      map[string]string `protobuf:"bytes,8,rep,name=labels,proto3" protobuf_key:"bytes,1,opt,name=key,proto3" protobuf_val:"bytes,2,opt,name=value,proto3"`
	Annotations map[string]string `protobuf:"bytes,9,rep,name=annotations,proto3" protobuf_key:"bytes,1,opt,name=key,proto3" protobuf_val:"bytes,2,opt,name=value,proto3"`
}

// Sandbox holds the namespaces of a pod.
type Sandbox struct {
	Address string            // the first; empty in the node's network
	Labels  map[string]string // the pod's, as they were when it began
}

// running is CONTAINER_RUNNING.
const running = 1

type (
	listRequest struct {
		message
		Filter *filter `protobuf:"bytes,1,opt,name=filter,proto3"`
	}
	filter struct {
		State *state `protobuf:"bytes,2,opt,name=state,proto3"`
	}
	state struct {
		Value int32 `protobuf:"varint,1,opt,name=state,proto3"`
	}
	listResponse struct {
		message
		Containers []*Container `protobuf:"bytes,1,rep,name=containers,proto3"`
	}
)

// idRequest is about a sandbox, or a container.
type idRequest struct {
	message
	ID string `protobuf:"bytes,1,opt,name=id,proto3"`
}

type (
	containerResponse struct {
		message
		Status *containerStatus `protobuf:"bytes,1,opt,name=status,proto3"`
	}
	containerStatus struct {
		Code int32 `protobuf:"varint,7,opt,name=exit_code,proto3"`
	}
)

type (
	sandboxResponse struct {
		message
		Status *sandboxStatus `protobuf:"bytes,1,opt,name=status,proto3"`
	}
	sandboxStatus struct {
		Network *sandboxNetwork   `protobuf:"bytes,5,opt,name=network,proto3"`
		Labels  map[string]string `protobuf:"bytes,7,rep,name=labels,proto3" protobuf_key:"bytes,1,opt,name=key,proto3" protobuf_val:"bytes,2,opt,name=value,proto3"`
	}
	sandboxNetwork struct {
		IP string `protobuf:"bytes,1,opt,name=ip,proto3"`
	}
)

type (
	execRequest struct {
		message
		ID      string   `protobuf:"bytes,1,opt,name=container_id,proto3"`
		Command []string `protobuf:"bytes,2,rep,name=cmd,proto3"`
	}
	execResponse struct {
		message
		Stderr []byte `protobuf:"bytes,2,opt,name=stderr,proto3"`
		Code   int32  `protobuf:"varint,3,opt,name=exit_code,proto3"`
	}
)

type stopRequest struct {
	message
	ID      string `protobuf:"bytes,1,opt,name=container_id,proto3"`
	Seconds int64  `protobuf:"varint,2,opt,name=timeout,proto3"`
}

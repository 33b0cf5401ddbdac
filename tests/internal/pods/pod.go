package pods

import (
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
)

// Prefix is the prefix of the keys of all pods.
const Prefix = "/registry/pods/"

// Phase is a step in the life of a pod. Each step is one write.
type Phase int

// The phases, in order. Deleted has no value.
const (
	Created Phase = iota
	Scheduled
	Starting
	Running
	Ready
	Terminating
	Stopped
	Deleted
)

const tokenPath = "/var/run/secrets/kubernetes.io/serviceaccount"

var conditions = []string{"PodScheduled", "PodReadyToStartContainers", "Initialized", "ContainersReady", "Ready"}

var kubeletFields = func() string {
	var all []string
	for _, c := range conditions {
		all = append(all, owned(item("type", c), "lastProbeTime", "lastTransitionTime", "message", "reason", "status", "type"))
	}
	return "{" + owned("f:status", owned("f:conditions", all...), "containerStatuses", "initContainerStatuses",
		"hostIP", "hostIPs", "phase", "podIP", "podIPs", "qosClass", "startTime") + "}"
}()

// pod encodes one version of a pod.
type pod struct {
	message
	Write
	workload                            *workload
	names                               names
	name, uid, token, node, ip, sandbox string
}

// Encode returns the key of the write, and appends its value to buf.
func (w Write) Encode(buf []byte) (key string, value []byte) {
	n, all := namesOf(ofPod, w.Pod), workloads()
	share := n.Float64() // its square makes a few workloads large, and most small
	p := pod{message: message{buf}, Write: w, workload: &all[int(share*share*float64(len(all)))], names: n}
	p.name = p.workload.name + "-" + n.suffix(5)
	key = Prefix + p.workload.namespace + "/" + p.name
	if w.Phase == Deleted {
		return key, buf
	}
	p.uid, p.token, p.ip, p.sandbox = n.uid(), "kube-api-access-"+n.suffix(5), n.address(), n.hex(64)
	p.node = namesOf(ofNode, n.IntN(5000)).address()
	p.raw([]byte("k8s\x00"))
	p.tuple(1, "v1", "Pod")
	p.nested(2, func() {
		p.nested(1, p.metadata)
		p.nested(2, p.spec)
		p.nested(3, p.status)
	})
	return key, p.b
}

// at adds the time at which the pod entered a phase.
func (p *pod) at(field protowire.Number, phase Phase) {
	p.time(field, 1_800_000_000+p.Pod/100+3*int(phase))
}

func (p *pod) metadata() {
	p.text(1, p.name)
	p.text(2, p.workload.name+"-")
	p.text(3, p.workload.namespace)
	p.text(5, p.uid)
	p.at(8, Created)
	if p.Phase >= Terminating {
		p.at(9, Terminating)
	}
	p.raw(p.workload.metadata)
	if p.Phase >= Running {
		p.tuple(12, "network.example/sandbox", p.sandbox)
		p.tuple(12, "network.example/address", p.ip+"/32")
	}
	p.managedFields("kube-controller-manager", Created, p.workload.managedFields)
	if p.Phase >= Starting {
		p.managedFields("kubelet", p.Phase, kubeletFields)
	}
}

func (p *pod) managedFields(manager string, phase Phase, fields string) {
	p.nested(17, func() {
		p.text(1, manager)
		p.text(2, "Update")
		p.text(3, "v1")
		p.at(4, phase)
		p.text(6, "FieldsV1")
		p.tuple(7, fields)
	})
}

func (p *pod) spec() {
	p.raw(p.workload.volumes)
	sources := func() {
		p.nested(1, func() { p.nested(4, func() { p.number(2, 3607); p.text(3, "token") }) })
		p.nested(1, func() { p.nested(3, func() { p.tuple(1, "kube-root-ca.crt"); p.tuple(2, "ca.crt", "ca.crt") }) })
	}
	p.nested(1, func() { p.text(1, p.token); p.nested(2, func() { p.nested(26, sources) }) })
	for _, c := range p.workload.containers {
		field := protowire.Number(2)
		if c.init {
			field = 20
		}
		p.nested(field, func() { p.raw(c.beforeToken); p.mount(p.token, tokenPath); p.raw(c.afterToken) })
	}
	p.raw(p.workload.spec)
	if p.Phase >= Scheduled {
		p.text(10, "node-"+strings.ReplaceAll(p.node, ".", "-")+".compute.example")
	}
}

func (p *pod) status() {
	if p.Phase >= Running {
		p.text(1, "Running")
		p.text(6, p.ip)
		p.tuple(12, p.ip)
	} else {
		p.text(1, "Pending")
	}
	p.text(9, "Guaranteed")
	if p.Phase >= Scheduled {
		p.condition(conditions[0], Scheduled, true)
	}
	if p.Phase < Starting {
		return
	}
	for _, c := range conditions[1:] {
		p.condition(c, p.Phase, p.Phase == Ready || !strings.HasSuffix(c, "Ready"))
	}
	p.text(5, p.node)
	p.at(7, Starting)
	for _, c := range p.workload.containers {
		field := protowire.Number(8)
		if c.init {
			field = 10
		}
		p.nested(field, func() { p.containerStatus(c) })
	}
	p.tuple(16, p.node)
}

func (p *pod) condition(name string, since Phase, holds bool) {
	p.nested(2, func() {
		p.text(1, name)
		p.at(4, since)
		if holds {
			p.text(2, "True")
			return
		}
		p.text(2, "False")
		p.text(5, "ContainersNotReady")
		p.text(6, "waiting for "+p.workload.containers[0].name)
	})
}

func (p *pod) containerStatus(c container) {
	p.text(1, c.name)
	p.nested(2, func() {
		switch p.Phase {
		case Starting:
			p.tuple(1, "ContainerCreating")
		case Stopped:
			p.nested(3, func() { p.text(3, "Completed"); p.at(5, Running); p.at(6, Stopped) })
		default:
			p.nested(2, func() { p.at(1, Running) })
		}
	})
	p.text(6, c.image)
	if p.Phase >= Running {
		p.text(7, c.image)
		p.text(8, "containerd://"+p.names.hex(64))
		p.nested(11, func() { p.raw(c.resources) })
	}
	p.raw(c.mountStatus)
	p.tuple(12, p.token, tokenPath)
}

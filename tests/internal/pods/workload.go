package pods

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/encoding/protowire"
)

// workload holds what the pods of one ReplicaSet have in common. Byte slices are encoded fields.
type workload struct {
	namespace, name         string
	metadata, volumes, spec []byte
	containers              []container
	managedFields           string
}

type container struct {
	name, image string
	init        bool
	// A pod's own token mount goes between beforeToken and afterToken.
	beforeToken, afterToken         []byte
	resources, volumes, mountStatus []byte
	managedFields, managedVolumes   string
}

var workloads = sync.OnceValue(func() []workload {
	all := make([]workload, 2000)
	for i := range all {
		all[i] = newWorkload(namesOf(ofWorkload, i))
	}
	return all
})

// owned returns an object in the notation of managed fields. A field is a name, or another object.
func owned(key string, fields ...string) string {
	entries := []string{`".":{}`}
	for _, f := range fields {
		if !strings.HasPrefix(f, `"`) {
			f = `"f:` + f + `":{}`
		}
		entries = append(entries, f)
	}
	slices.Sort(entries)
	return fmt.Sprintf("%q:{%s}", key, strings.Join(entries, ","))
}

// item returns the key of a list item in that notation.
func item(field, value string) string { return `k:{"` + field + `":"` + value + `"}` }

func newWorkload(n names) workload {
	app, hash, owner := n.words(2, "-"), n.suffix(10), n.uid()
	w := workload{namespace: namesOf(ofNamespace, n.IntN(200)).words(2, "-"), name: app + "-" + hash}
	labels, annotations := []string{"app.kubernetes.io/name", "app.kubernetes.io/version", "pod-template-hash"}, []string{"config-hash"}
	w.metadata = encode(func(m *message) {
		for i, value := range []string{app, n.hex(8), hash} {
			m.tuple(11, labels[i], value)
		}
		m.tuple(12, annotations[0], n.hex(64))
		for range 2 + n.IntN(8) {
			label, annotation := "team.example/"+n.words(1, ""), "team.example/"+n.words(2, "-")
			labels, annotations = append(labels, label), append(annotations, annotation)
			m.tuple(11, label, n.words(2, "-"))
			m.tuple(12, annotation, n.value())
		}
		m.nested(13, func() {
			m.text(1, "ReplicaSet")
			m.text(3, w.name)
			m.text(4, owner)
			m.text(5, "apps/v1")
			m.number(6, 1)
		})
	})
	w.spec = encode(func(m *message) {
		m.text(3, "Always")
		m.text(6, "ClusterFirst")
		m.text(8, app)
		m.text(19, "default-scheduler")
		m.tuple(22, "node.kubernetes.io/not-ready", "Exists", "", "NoExecute")
		m.tuple(22, "node.kubernetes.io/unreachable", "Exists", "", "NoExecute")
	})

	w.containers = []container{newContainer(n, 5+n.IntN(35), false)}
	if n.IntN(4) == 0 {
		w.containers = append(w.containers, newContainer(n, 5+n.IntN(35), false))
	}
	if n.IntN(2) == 0 {
		w.containers = append(w.containers, newContainer(n, n.IntN(6), true))
	}
	var containers, volumes []string
	for _, c := range w.containers {
		containers, volumes = append(containers, c.managedFields), append(volumes, c.managedVolumes)
	}
	w.managedFields = "{" + owned("f:metadata", "generateName", owned("f:labels", labels...), owned("f:annotations", annotations...),
		owned("f:ownerReferences", owned(item("uid", owner), "apiVersion", "controller", "kind", "name", "uid"))) + "," +
		owned("f:spec", owned("f:containers", containers...), owned("f:volumes", volumes...),
			"dnsPolicy", "restartPolicy", "schedulerName", "serviceAccountName") + "}"

	// Webhooks inject the same sidecars into many workloads. They have no managed fields.
	for sidecar := range 2 {
		if n.IntN(2) == 0 {
			w.containers = append(w.containers, newContainer(namesOf(ofSidecar, sidecar), 20, false))
		}
	}
	for _, c := range w.containers {
		w.volumes = append(w.volumes, c.volumes...)
	}
	return w
}

func newContainer(n names, variables int, init bool) container {
	c := container{name: n.words(2, "-"), image: "registry.example/" + n.words(2, "/") + "@sha256:" + n.hex(64), init: init}
	cpu, memory := fmt.Sprint(100*(1+n.IntN(9)), "m"), fmt.Sprint(128*(1+n.IntN(6)), "Mi")
	c.resources = encode(func(m *message) {
		for _, field := range []protowire.Number{1, 2} { // limits and requests
			m.nested(field, func() { m.text(1, "cpu"); m.tuple(2, cpu) })
			m.nested(field, func() { m.text(1, "memory"); m.tuple(2, memory) })
		}
	})
	var env, mounts, volumes []string
	var volume, status message
	c.beforeToken = encode(func(m *message) {
		m.text(1, c.name)
		m.text(2, c.image)
		for range n.IntN(8) {
			m.text(4, "--"+n.words(2, "-")+"="+n.value())
		}
		for range variables {
			name, source := strings.ToUpper(n.words(3, "_")), "value"
			if n.IntN(5) > 0 {
				m.tuple(7, name, n.value())
			} else {
				source = owned("f:valueFrom", "secretKeyRef")
				secret := func() { m.tuple(1, c.name); m.text(2, n.words(2, "-")) }
				m.nested(7, func() { m.text(1, name); m.nested(3, func() { m.nested(4, secret) }) })
			}
			env = append(env, owned(item("name", name), "name", source))
		}
		m.nested(8, func() { m.raw(c.resources) })
		for range 1 + n.IntN(3) {
			name, path := n.words(2, "-"), "/mnt/"+n.words(2, "/")
			m.mount(name, path)
			status.tuple(12, name, path)
			volume.nested(1, func() { volume.text(1, name); volume.nested(2, func() { volume.tuple(6, name+"-"+n.suffix(10)) }) })
			mounts = append(mounts, owned(item("mountPath", path), "mountPath", "name"))
			volumes = append(volumes, owned(item("name", name), "name", owned("f:secret", "defaultMode", "secretName")))
		}
	})
	fields := []string{"args", "image", "imagePullPolicy", "name", "terminationMessagePath", "terminationMessagePolicy",
		owned("f:env", env...), owned("f:volumeMounts", mounts...),
		owned("f:resources", owned("f:limits", "cpu", "memory"), owned("f:requests", "cpu", "memory")),
		owned("f:securityContext", "runAsNonRoot", owned("f:capabilities", "drop"))}
	c.afterToken = encode(func(m *message) {
		if !init {
			m.nested(6, func() { m.text(1, "http"); m.number(3, 8000+n.IntN(1000)); m.text(4, "TCP") })
			fields = append(fields, owned("f:ports", owned(item("name", "http"), "containerPort", "name", "protocol")))
			for i, probe := range []string{"f:livenessProbe", "f:readinessProbe"} {
				get := func() {
					m.text(1, "/healthz")
					m.nested(2, func() { m.number(1, 1); m.text(3, "http") })
					m.text(4, "HTTP")
				}
				m.nested(protowire.Number(10+i), func() { m.nested(1, func() { m.nested(2, get) }); m.number(4, 10); m.number(6, 3) })
				fields = append(fields, owned(probe, "failureThreshold", "periodSeconds", "successThreshold", "timeoutSeconds",
					owned("f:httpGet", "path", "port", "scheme")))
			}
		}
		m.text(13, "/dev/termination-log")
		m.text(14, "IfNotPresent")
		m.nested(15, func() { m.nested(1, func() { m.text(2, "ALL") }); m.number(5, 1) })
		m.text(20, "File")
	})
	c.volumes, c.mountStatus = volume.b, status.b
	c.managedFields, c.managedVolumes = owned(item("name", c.name), fields...), strings.Join(volumes, ",")
	return c
}

func (m *message) mount(volume, path string) {
	m.nested(9, func() { m.text(1, volume); m.number(2, 1); m.text(3, path); m.text(4, ""); m.text(6, "") })
}

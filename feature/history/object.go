package history

import (
	"bytes"
	"encoding/json"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
)

// object holds the metadata of a Kubernetes object that an undo needs.
type object struct {
	group, kind     string
	namespace, name string
	uid             string
	owners          []string
	// deleting is set if the object has a deletionTimestamp.
	deleting bool
	// encrypted is set if the value is unreadable. The object then has no UID and no owners, and
	// only some kinds are known.
	encrypted bool
	// finalized is set for a namespace without finalizers, which Kubernetes removes at the end of a
	// deletion.
	finalized bool
	volume    volume
}

// volume holds the fields of a PersistentVolume that show whether its data still exists.
type volume struct{ claimNamespace, claimName, reclaimPolicy, phase string }

// The kinds of the core group that an undo treats specially.
const (
	kindNamespace = "Namespace"
	kindPod       = "Pod"
	kindVolume    = "PersistentVolume"
	kindClaim     = "PersistentVolumeClaim"
)

var (
	protobufMark  = []byte("k8s\x00")
	encryptedMark = []byte("k8s:enc:")
	versionMark   = []byte(`"apiVersion"`)
)

// parseObject parses the formats that Kubernetes API servers store: protobuf with a magic prefix,
// JSON for custom resources, and encrypted values, for which only the key is usable. It returns nil
// for any other value.
func parseObject(key, value []byte) *object {
	switch {
	case bytes.HasPrefix(value, protobufMark):
		return parseProtobuf(value[len(protobufMark):])
	case bytes.HasPrefix(value, encryptedMark):
		return objectFromKey(key)
	case len(value) > 0 && value[0] == '{' && bytes.Contains(value, versionMark):
		return parseJSON(value)
	}
	return nil
}

// resources maps the directories of built-in resources to the kinds that an undo must recognize.
var resources = map[string]struct{ group, kind string }{
	"namespaces":             {"", kindNamespace},
	"pods":                   {"", kindPod},
	"persistentvolumes":      {"", kindVolume},
	"persistentvolumeclaims": {"", kindClaim},
	"events":                 {"", "Event"},
	"leases":                 {"coordination.k8s.io", "Lease"},
	"replicasets":            {"apps", "ReplicaSet"},
	"controllerrevisions":    {"apps", "ControllerRevision"},
	"jobs":                   {"batch", "Job"},
	"endpointslices":         {"discovery.k8s.io", "EndpointSlice"},
}

// DefaultRegistry is the prefix of an API server's keys, unless its --etcd-prefix sets another.
const DefaultRegistry = "/registry/"

// cutRegistry splits a key after the API server's prefix. That prefix ends with DefaultRegistry, or
// else it is taken to be the first directory.
func cutRegistry(key string) (registry, rest string) {
	_, rest, found := strings.Cut(key, DefaultRegistry)
	if !found {
		_, rest, _ = strings.Cut(strings.TrimPrefix(key, "/"), "/")
	}
	return strings.TrimSuffix(key, rest), rest
}

// objectFromKey derives an encrypted object's identity from its key. After the API server's prefix,
// a key is [GROUP/]RESOURCE/[NAMESPACE/]NAME.
func objectFromKey(key []byte) *object {
	_, rest := cutRegistry(string(key))
	parts := strings.Split(rest, "/")
	known := resources[parts[0]]
	o := &object{group: known.group, kind: known.kind, name: parts[len(parts)-1], encrypted: true}
	if strings.Contains(parts[0], ".") {
		o.group, parts = parts[0], parts[1:]
	}
	if len(parts) > 2 {
		o.namespace = parts[len(parts)-2]
	}
	return o
}

// parseJSON parses a Kubernetes object that is stored as JSON. It returns nil unless the value has
// a kind and a UID. Only API servers assign UIDs, so a manifest that a user stored does not count
// as an object.
func parseJSON(value []byte) *object {
	var read struct {
		APIVersion, Kind string
		Metadata         struct {
			Name, Namespace, UID string
			DeletionTimestamp    *string
			OwnerReferences      []struct{ UID string }
		}
	}
	if json.Unmarshal(value, &read) != nil || read.Kind == "" || read.Metadata.UID == "" {
		return nil
	}
	m := &read.Metadata
	o := &object{group: groupOf(read.APIVersion), kind: read.Kind, namespace: m.Namespace, name: m.Name, uid: m.UID, deleting: m.DeletionTimestamp != nil}
	for _, owner := range m.OwnerReferences {
		o.owners = append(o.owners, owner.UID)
	}
	if o.is(kindNamespace) || o.is(kindVolume) {
		var rest struct {
			Spec struct {
				Finalizers                    []string
				ClaimRef                      struct{ Namespace, Name string }
				PersistentVolumeReclaimPolicy string
			}
			Status struct{ Phase string }
		}
		_ = json.Unmarshal(value, &rest) // a field of another type stays empty
		o.finalized = o.is(kindNamespace) && len(rest.Spec.Finalizers) == 0
		if o.is(kindVolume) {
			o.volume = volume{rest.Spec.ClaimRef.Namespace, rest.Spec.ClaimRef.Name, rest.Spec.PersistentVolumeReclaimPolicy, rest.Status.Phase}
		}
	}
	return o
}

// groupOf returns the API group of an apiVersion. The core group ("v1") has an empty name.
func groupOf(apiVersion string) string {
	group, _, found := strings.Cut(apiVersion, "/")
	if !found {
		return ""
	}
	return group
}

// parseProtobuf parses a runtime.Unknown, whose raw field holds the object. Field 1 of every kind
// is its ObjectMeta. A truncated value yields an object with missing fields.
func parseProtobuf(value []byte) *object {
	o := &object{group: groupOf(string(fieldAt(value, 1, 1))), kind: string(fieldAt(value, 1, 2))}
	eachField(fieldAt(value, 2, 1), o.addMeta)
	// Fields 2 and 3 of an object are its spec and its status.
	text := func(path ...protowire.Number) string { return string(fieldAt(fieldAt(value, 2), path...)) }
	switch {
	case o.is(kindNamespace):
		o.finalized = text(2, 1) == ""
	case o.is(kindVolume):
		o.volume = volume{claimNamespace: text(2, 4, 2), claimName: text(2, 4, 3), reclaimPolicy: text(2, 5), phase: text(3, 1)}
	}
	return o
}

// fieldAt returns a length-delimited field of nested messages, or nil if it is missing.
func fieldAt(message []byte, path ...protowire.Number) []byte {
	for _, wanted := range path {
		outer := message
		message = nil
		eachField(outer, func(number protowire.Number, field []byte) {
			if number == wanted {
				message = field
			}
		})
	}
	return message
}

// addMeta parses one field of ObjectMeta.
func (o *object) addMeta(number protowire.Number, field []byte) {
	switch number {
	case 1:
		o.name = string(field)
	case 3:
		o.namespace = string(field)
	case 5:
		o.uid = string(field)
	case 9:
		o.deleting = true
	case 13: // ownerReferences
		eachField(field, func(number protowire.Number, field []byte) {
			if number == 4 {
				o.owners = append(o.owners, string(field))
			}
		})
	}
}

// eachField visits the length-delimited fields of a message. It stops at the first malformed field.
func eachField(message []byte, visit func(protowire.Number, []byte)) {
	for len(message) > 0 {
		number, kind, n := protowire.ConsumeTag(message)
		if n < 0 {
			return
		}
		message = message[n:]
		if kind == protowire.BytesType {
			field, n := protowire.ConsumeBytes(message)
			if n < 0 {
				return
			}
			visit(number, field)
			message = message[n:]
			continue
		}
		if n = protowire.ConsumeFieldValue(number, kind, message); n < 0 {
			return
		}
		message = message[n:]
	}
}

// in reports whether the object is in the namespace, or is the namespace itself.
func (o *object) in(namespace string) bool {
	if o == nil {
		return false
	}
	return o.namespace == namespace || o.isNamespace(namespace)
}

func (o *object) isNamespace(name string) bool {
	return o.is(kindNamespace) && o.name == name
}

// is reports whether o is an object of a kind in the core group.
func (o *object) is(kind string) bool { return o != nil && o.kind == kind && o.group == "" }

// managed returns the reason for skipping an object that Kubernetes manages itself, or "".
func (o *object) managed() string {
	switch {
	case o == nil:
	case o.kind == "Event" && (o.group == "" || o.group == "events.k8s.io"), o.kind == "Lease" && o.group == "coordination.k8s.io":
		return leftEphemeral
	case o.is(kindPod) && len(o.owners) > 0:
		// Do not restore or delete pods that have an owner. Their controllers replace pods
		// immediately, and a kubelet never restarts a pod that it has terminated.
		return leftManagedPod
	}
	return ""
}

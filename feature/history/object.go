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
}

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

// objectFromKey derives an encrypted object's identity from its key, which ends with the namespace,
// if any, and the name.
func objectFromKey(key []byte) *object {
	parts := strings.Split(string(key), "/")
	o := &object{name: parts[len(parts)-1]}
	if len(parts) > 4 { // the key includes a namespace, as in "/registry/secrets/NAMESPACE/NAME"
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
	o := &object{}
	eachField(value, func(number protowire.Number, field []byte) {
		switch number {
		case 1: // typeMeta
			eachField(field, func(number protowire.Number, field []byte) {
				switch number {
				case 1:
					o.group = groupOf(string(field))
				case 2:
					o.kind = string(field)
				}
			})
		case 2: // raw
			eachField(field, func(number protowire.Number, field []byte) {
				if number == 1 {
					eachField(field, o.addMeta)
				}
			})
		}
	})
	return o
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
	return o.kind == "Namespace" && o.group == "" && o.name == name
}

// managed returns the reason for skipping an object that Kubernetes manages itself, or "".
func (o *object) managed() string {
	switch {
	case o == nil:
	case o.kind == "Event" && (o.group == "" || o.group == "events.k8s.io"), o.kind == "Lease" && o.group == "coordination.k8s.io":
		return leftEphemeral
	case o.kind == "Pod" && o.group == "" && len(o.owners) > 0:
		// Do not restore or delete pods that have an owner. Their controllers replace pods
		// immediately, and a kubelet never restarts a pod that it has terminated.
		return leftManagedPod
	}
	return ""
}

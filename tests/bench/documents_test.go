package main

import (
	"bytes"
	"testing"
)

func TestGeneratedDocumentsDependOnlyOnKeyAndSize(t *testing.T) {
	for _, size := range []int{1, 20, 256, 5000} {
		one := document(7, size)
		if len(one) != size {
			t.Errorf("%d bytes, %d were asked for", len(one), size)
		}
		if !bytes.Equal(one, document(7, size)) {
			t.Errorf("%d bytes: two documents of one key differ", size)
		}
	}
	if bytes.Equal(document(7, 256), document(8, 256)) {
		t.Error("two keys have the same document")
	}
}

// JSON with IDs and timestamps in every record compresses to about a quarter of its size.
func TestGeneratedDocumentsCompressLikeRealJSON(t *testing.T) {
	for _, size := range []int{100, 256, 1000, 10_000} {
		share, err := packed(func(n int) []byte { return document(n, size) })
		if err != nil {
			t.Fatal(err)
		}
		if share < 0.2 || share > 0.35 {
			t.Errorf("documents of %d bytes pack to %.2f", size, share)
		}
	}
}

func BenchmarkDocument(b *testing.B) {
	for n := range b.N {
		document(n, 256)
	}
}

// Half of each object is incompressible, whatever the object's size.
func TestGeneratedObjectsCompressToHalfTheirSize(t *testing.T) {
	for _, size := range []int{256, 1000, 12_000} {
		all := objects(size)
		share, err := packed(func(n int) []byte { return all[n%len(all)] })
		if err != nil {
			t.Fatal(err)
		}
		if len(all[0]) != size || share < 0.4 || share > 0.65 {
			t.Errorf("objects of %d bytes pack to %.2f", size, share)
		}
	}
}

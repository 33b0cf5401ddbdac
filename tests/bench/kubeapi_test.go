package main

import (
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

func TestSimulatedAPIServerEncodesValidEtcdRequests(t *testing.T) {
	var list etcdserverpb.RangeRequest
	if err := proto.Unmarshal(pageFrame([]byte("a"), []byte("b"), 7).bytes, &list); err != nil {
		t.Fatal(err)
	}
	if string(list.Key) != "a" || string(list.RangeEnd) != "b" || list.Limit != pageKeys || list.Revision != 7 {
		t.Errorf("the request for a page is %v", &list)
	}
	var watch etcdserverpb.WatchRequest
	if err := proto.Unmarshal(kindWatchFrame("", &kinds[stateKind]).bytes, &watch); err != nil {
		t.Fatal(err)
	}
	if c := watch.GetCreateRequest(); string(c.GetKey()) != "/registry/minions/" ||
		string(c.GetRangeEnd()) != "/registry/minions0" || !c.GetProgressNotify() || !c.GetPrevKv() {
		t.Errorf("the request for a watch is %v", &watch)
	}
	if err := proto.Unmarshal(progressFrame.bytes, &watch); err != nil || watch.GetProgressRequest() == nil {
		t.Errorf("the request for progress is %v, %v", &watch, err)
	}
}

func TestPaginationFieldsAreDecodedFromRangeResponse(t *testing.T) {
	answer, err := proto.Marshal(&etcdserverpb.RangeResponse{
		Header: &etcdserverpb.ResponseHeader{ClusterId: 3, MemberId: 4, Revision: 9, RaftTerm: 2},
		Kvs:    []*mvccpb.KeyValue{{Key: []byte("a"), Value: []byte("v")}, {Key: []byte("b"), CreateRevision: 5}},
		More:   true, Count: 8,
	})
	if err != nil {
		t.Fatal(err)
	}
	var p page
	if err := p.decode(answer); err != nil || p.revision != 9 || p.keys != 2 || string(p.last) != "b" || !p.more {
		t.Errorf("%+v, %v", p, err)
	}
	if err := p.decode(answer[:20]); err == nil {
		t.Error("half an answer was taken for a whole one")
	}
}

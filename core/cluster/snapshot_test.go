package cluster

import (
	"iter"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func loadRecords(t *testing.T, records []*logv1.Record) *State {
	t.Helper()
	s, err := Load(pairsOf(records))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func pairsOf(records []*logv1.Record) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		for _, r := range records {
			if !yield(r.Key, r.Value) {
				return
			}
		}
	}
}

func TestEveryKindOfRecordIsLoaded(t *testing.T) {
	s := resourcesScene(t)
	s.now += 2 * dedupeWindow
	s.accept(&logv1.SetAuthorityOp{Authority: &logv1.Authority{}})
	s.newToken(nil, &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_NODE})
	s.accept(&logv1.SessionOp{})
	s.accept(hostKeyOp("web", "public"))
	s.accept(updateCmd("web", snapshotSpec()))
	s.addVolume("removed", 5, "")
	s.request(&logv1.DeleteVolumeOp{Name: "removed"})

	var records []*logv1.Record
	s.Records(func(key string, value []byte) {
		records = append(records, &logv1.Record{Key: []byte(key), Value: value})
	})
	wantList(t, s.Encode().Records, records...)
	slices.Reverse(records)
	loaded := loadRecords(t, records)
	wantProto(t, loaded.Meta(), s.Meta())
	wantValues(t, loaded.DescribeIndexes(), s.DescribeIndexes()...)
	for key, r := range s.records.Scan {
		wantProto(t, getRecord[proto.Message](loaded, key), r.msg)
	}
}

func TestLoadNamesTheFirstUnreadableRecord(t *testing.T) {
	for key, want := range map[string]string{"future/x": `a record "future/x" that this version does not support`, "v/web": `decode the record "v/web"`} {
		s, err := Load(pairsOf([]*logv1.Record{{Key: []byte(key), Value: []byte{0xff}}, {Key: []byte("later")}}))
		if s != nil || err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", key, err)
		}
	}
}

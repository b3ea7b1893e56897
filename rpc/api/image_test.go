package api_test

import (
	"bytes"
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestUploadIsStoredOnTwoServers(t *testing.T) {
	a := &rpctest.Node{}
	b := &rpctest.Node{}
	c3 := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, a, b, c3)
	rpctest.StartReplicator(t, b)
	c := rpctest.Dial(t, nil, a)
	ctx := t.Context()
	data := bytes.Repeat([]byte("kernel "), 1<<20)
	got, err := rpctest.UploadImage(ctx, c, data, rpctest.DigestOf(data), len(data), "debian")
	if err != nil || got.Name != "debian" || len(got.Status.Nodes) < 2 {
		t.Fatalf("%v, %v", got, err)
	}
	if _, ok := b.Artifacts.Has(rpctest.DigestOf(data)); !ok {
		t.Fatal("the second server does not hold it")
	}
	got, err = rpctest.UploadImage(ctx, rpctest.Dial(t, nil, c3), data, rpctest.DigestOf(data), len(data), "other")
	if err != nil || got.Name != "other" {
		t.Fatalf("again: %v, %v", got, err)
	}
	if _, stored := c3.Artifacts.Has(rpctest.DigestOf(data)); stored {
		t.Error("an existing image was stored again")
	}
	if _, err := rpctest.UploadImage(ctx, c, data, rpctest.DigestOf(data), len(data)+1, ""); connect.CodeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("again, with another size: %v", err)
	}
	list, err := c.API.Image.ListImages(ctx, &blixardv1.ListImagesRequest{})
	if err != nil || len(list.Images) != 1 {
		t.Errorf("list: %v, %v", list, err)
	}
	r, err := a.Server.Hosts.Fetch(ctx, b.Address, rpctest.DigestOf(data))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if back, err := io.ReadAll(r); err != nil || !bytes.Equal(back, data) {
		t.Errorf("fetched %d bytes, %v", len(back), err)
	}
}

func TestInvalidUploadsLeaveNothing(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := rpctest.Dial(t, nil, n)
	data := bytes.Repeat([]byte("x"), 2<<20)
	good := rpctest.DigestOf(data)
	for name, u := range map[string]struct {
		digest string
		size   int
		name   string
	}{
		"a path":        {"../../../etc/passwd", len(data), ""},
		"no digest":     {"", len(data), ""},
		"capitals":      {strings.ToUpper(good), len(data), ""},
		"another's":     {rpctest.DigestOf([]byte("y")), len(data), ""},
		"too much":      {good, len(data) - 1, ""},
		"too little":    {good, len(data) + 1, ""},
		"no size":       {good, 0, ""},
		"huge":          {good, 1 << 62, ""},
		"hostile name":  {good, len(data), "../x"},
		"huge and true": {good, -1, ""},
	} {
		if _, err := rpctest.UploadImage(t.Context(), c, data, u.digest, u.size, u.name); connect.CodeOf(err) != connect.CodeInvalidArgument {
			t.Errorf("%s: %v", name, err)
		}
	}
	stream, err := c.API.Image.UploadImage(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	stream.Send(&blixardv1.UploadImageRequest{Part: &blixardv1.UploadImageRequest_Data{Data: data[:1]}})
	if _, err := stream.CloseAndReceive(); connect.CodeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("no header: %v", err)
	}
	// Interrupted in the middle.
	ctx, cancel := context.WithCancel(t.Context())
	stream, err = c.API.Image.UploadImage(ctx)
	if err != nil {
		t.Fatal(err)
	}
	stream.Send(&blixardv1.UploadImageRequest{Part: &blixardv1.UploadImageRequest_Header{Header: &blixardv1.UploadImageHeader{Digest: good, SizeBytes: uint64(len(data))}}})
	stream.Send(&blixardv1.UploadImageRequest{Part: &blixardv1.UploadImageRequest_Data{Data: data[:1<<20]}})
	cancel()
	time.Sleep(50 * time.Millisecond)
	if left, _ := n.Artifacts.List(); len(left) != 0 {
		t.Errorf("bad uploads left %v", left)
	}
	if got := n.State.Artifact(good); got != nil {
		t.Errorf("and a record: %v", got)
	}
}

func TestHeaderOfUploadKeepsUnusedImageLonger(t *testing.T) {
	a := &rpctest.Node{}
	b := &rpctest.Node{}
	without := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, a, b, without)
	rpctest.StartReplicator(t, b)
	data := []byte("kernel")
	upload := func(n *rpctest.Node, content []byte) *logv1.ArtifactRecord {
		if _, err := rpctest.UploadImage(t.Context(), rpctest.Dial(t, nil, n), content, rpctest.DigestOf(data), len(data), ""); err != nil {
			t.Fatal(err)
		}
		view, err := n.Read(t.Context(), false)
		if err != nil {
			t.Fatal(err)
		}
		return view.Artifact(rpctest.DigestOf(data))
	}
	first := upload(a, data)
	second := upload(without, nil)
	if second.UnusedSince <= first.UnusedSince || len(second.Nodes) != 2 {
		t.Errorf("the record was %v, and is %v", first, second)
	}
}

// An image can be downloaded from a server that does not have it.
func TestDownloadImage(t *testing.T) {
	a := &rpctest.Node{Name: "n1"}
	b := &rpctest.Node{Name: "n2"}
	w := rpctest.StartCluster(t, rpctest.NoTLS, a, b)
	content := []byte(strings.Repeat("kernel", 100_000))
	digest := rpctest.DigestOf(content)
	if err := a.Artifacts.Put(t.Context(), bytes.NewReader(content), digest, uint64(len(content))); err != nil {
		t.Fatal(err)
	}
	w.Lock()
	w.Apply(&logv1.Command{Op: &logv1.Command_AnnounceArtifact{AnnounceArtifact: &logv1.AnnounceArtifactOp{Digest: digest, Size: uint64(len(content)), NodeId: a.ID}}})
	w.Unlock()
	for _, n := range []*rpctest.Node{a, b} {
		stream, err := client.Dial([]string{n.Address}, nil).API.Image.DownloadImage(t.Context(), &blixardv1.DownloadImageRequest{Name: digest, Offset: 5})
		if err != nil {
			t.Fatal(err)
		}
		var got bytes.Buffer
		for stream.Receive() {
			got.Write(stream.Msg().Data)
		}
		if err := stream.Err(); err != nil || !bytes.Equal(got.Bytes(), content[5:]) {
			t.Errorf("from %s came %d bytes: %v", n.Name, got.Len(), err)
		}
	}
}

package rpc

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

func uploadImage(ctx context.Context, c *client.Client, data []byte, digest string, size int, name string) (*blixardv1.Image, error) {
	stream, err := c.API.Image.UploadImage(ctx)
	if err != nil {
		return nil, err
	}
	err = stream.Send(&blixardv1.UploadImageRequest{Part: &blixardv1.UploadImageRequest_Header{
		Header: &blixardv1.UploadImageHeader{Digest: digest, SizeBytes: uint64(size), Name: name}}})
	for len(data) > 0 && err == nil {
		n := min(len(data), 1<<20)
		err = stream.Send(&blixardv1.UploadImageRequest{Part: &blixardv1.UploadImageRequest_Data{Data: data[:n]}})
		data = data[n:]
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	resp, err := stream.CloseAndReceive()
	if err != nil {
		return nil, err
	}
	return resp, nil
}

func startReplicator(t *testing.T, n *node) {
	runReplicator(t, &Replicator{Backend: n, Blobs: n.blobs, Fetcher: fetcherWith(nil), List: n.blobs.listDigests})
}

func runReplicator(t *testing.T, r *Replicator) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { r.Run(ctx); close(done) }()
	t.Cleanup(func() { cancel(); <-done })
}

// Servers and hosts keep recorded artifacts, and delete the others after the grace period.
func TestReplicatorDeletesUnrecordedArtifacts(t *testing.T) {
	a, host := &node{}, &node{hostOnly: true}
	startCluster(t, noTLS, a, host)
	c, ctx := dialNodes(t, nil, a), t.Context()
	known, stray := []byte("known"), []byte("forgotten")
	if _, err := uploadImage(ctx, c, known, digestOf(known), len(known), ""); err != nil {
		t.Fatal(err)
	}
	nodes := []*node{a, host}
	for _, n := range nodes {
		for _, data := range [][]byte{known, stray} {
			if err := n.blobs.Put(ctx, bytes.NewReader(data), digestOf(data), uint64(len(data))); err != nil {
				t.Fatal(err)
			}
		}
	}
	begin := time.Now()
	const grace = 3 * time.Second
	for _, n := range nodes {
		runReplicator(t, &Replicator{Backend: n, Blobs: n.blobs, Fetcher: fetcherWith(nil), List: n.blobs.listDigests, verifyInterval: time.Millisecond, grace: grace})
	}
	for _, n := range nodes {
		for has := true; has; time.Sleep(20 * time.Millisecond) {
			if _, has = n.blobs.Has(digestOf(stray)); has && time.Since(begin) > 2*time.Minute {
				t.Fatalf("%s keeps what nobody knows", n.name)
			}
		}
		if _, ok := n.blobs.Has(digestOf(known)); !ok {
			t.Errorf("%s has deleted what is known", n.name)
		}
	}
	if took := time.Since(begin); took < grace {
		t.Errorf("it was deleted after %s: what is just being uploaded is not known either", took)
	}
}

func TestUploadIsStoredOnTwoServers(t *testing.T) {
	a, b, c3 := &node{}, &node{}, &node{}
	startCluster(t, noTLS, a, b, c3)
	startReplicator(t, b)
	c, ctx := dialNodes(t, nil, a), t.Context()
	data := bytes.Repeat([]byte("kernel "), 1<<20)
	got, err := uploadImage(ctx, c, data, digestOf(data), len(data), "debian")
	if err != nil || got.Name != "debian" || len(got.Status.Nodes) < 2 {
		t.Fatalf("%v, %v", got, err)
	}
	if _, ok := b.blobs.Has(digestOf(data)); !ok {
		t.Fatal("the second server does not hold it")
	}
	got, err = uploadImage(ctx, dialNodes(t, nil, c3), data, digestOf(data), len(data), "other")
	if err != nil || got.Name != "other" {
		t.Fatalf("again: %v, %v", got, err)
	}
	if _, stored := c3.blobs.Has(digestOf(data)); stored {
		t.Error("an existing image was stored again")
	}
	if _, err := uploadImage(ctx, c, data, digestOf(data), len(data)+1, ""); connect.CodeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("again, with another size: %v", err)
	}
	list, err := c.API.Image.ListImages(ctx, &blixardv1.ListImagesRequest{})
	if err != nil || len(list.Images) != 1 {
		t.Errorf("list: %v, %v", list, err)
	}
	r, err := fetcherWith(nil).Fetch(ctx, &logv1.ArtifactSource{Artifact: &logv1.Artifact{Digest: digestOf(data)}, Addresses: []string{"127.0.0.1:1", c3.address, b.address}})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if back, err := io.ReadAll(r); err != nil || !bytes.Equal(back, data) {
		t.Errorf("fetched %d bytes, %v", len(back), err)
	}
}

func TestInvalidUploadsLeaveNothing(t *testing.T) {
	n := &node{}
	startCluster(t, noTLS, n)
	c := dialNodes(t, nil, n)
	data := bytes.Repeat([]byte("x"), 2<<20)
	good := digestOf(data)
	for name, u := range map[string]struct {
		digest string
		size   int
		name   string
	}{
		"a path":        {"../../../etc/passwd", len(data), ""},
		"no digest":     {"", len(data), ""},
		"capitals":      {strings.ToUpper(good), len(data), ""},
		"another's":     {digestOf([]byte("y")), len(data), ""},
		"too much":      {good, len(data) - 1, ""},
		"too little":    {good, len(data) + 1, ""},
		"no size":       {good, 0, ""},
		"huge":          {good, 1 << 62, ""},
		"hostile name":  {good, len(data), "../x"},
		"huge and true": {good, -1, ""},
	} {
		if _, err := uploadImage(t.Context(), c, data, u.digest, u.size, u.name); connect.CodeOf(err) != connect.CodeInvalidArgument {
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
	if left, _ := n.blobs.listDigests(); len(left) != 0 {
		t.Errorf("bad uploads left %v", left)
	}
	if got := n.state.Artifact(good); got != nil {
		t.Errorf("and a record: %v", got)
	}
}

func TestFetchReportsMissingArtifact(t *testing.T) {
	n := &node{}
	startCluster(t, noTLS, n)
	_, err := fetcherWith(nil).Fetch(t.Context(), &logv1.ArtifactSource{Artifact: &logv1.Artifact{Digest: digestOf(nil)}, Addresses: []string{n.address}})
	if err == nil || !strings.Contains(err.Error(), "does not have") {
		t.Error(err)
	}
}

func TestHeaderOfUploadKeepsUnusedImageLonger(t *testing.T) {
	a, b, without := &node{}, &node{}, &node{}
	startCluster(t, noTLS, a, b, without)
	startReplicator(t, b)
	data := []byte("kernel")
	upload := func(n *node, content []byte) *logv1.ArtifactRecord {
		if _, err := uploadImage(t.Context(), dialNodes(t, nil, n), content, digestOf(data), len(data), ""); err != nil {
			t.Fatal(err)
		}
		view, err := n.Read(t.Context(), false)
		if err != nil {
			t.Fatal(err)
		}
		return view.Artifact(digestOf(data))
	}
	if first, second := upload(a, data), upload(without, nil); second.UnusedSince <= first.UnusedSince || len(second.Nodes) != 2 {
		t.Errorf("the record was %v, and is %v", first, second)
	}
}

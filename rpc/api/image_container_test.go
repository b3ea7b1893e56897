package api_test

import (
	"archive/tar"
	"bytes"
	"context"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
	"github.com/blixard/blixard/vmm/guest/hostkernel"
	"github.com/blixard/blixard/vmm/oci"
)

// containerImage is an image with one file.
func containerImage(t *testing.T, path, data string) v1.Image {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	if err := w.WriteHeader(&tar.Header{Name: path, Mode: 0o755, Size: int64(len(data))}); err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(w, data); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	l, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(b.Bytes())), nil })
	if err != nil {
		t.Fatal(err)
	}
	img, err := mutate.AppendLayers(empty.Image, l)
	if err == nil {
		img, err = mutate.Config(img, v1.Config{Cmd: []string{"/app"}})
	}
	if err != nil {
		t.Fatal(err)
	}
	return img
}

// pullImage returns the image, and the other messages.
func pullImage(t *testing.T, c *client.Client, m *blixardv1.PullImageRequest) (*blixardv1.Image, []*blixardv1.PullImageResponse, error) {
	t.Helper()
	stream, err := c.API.Image.PullImage(t.Context(), m)
	if err != nil {
		return nil, nil, err
	}
	defer stream.Close()
	var all []*blixardv1.PullImageResponse
	for stream.Receive() {
		if stream.Msg().Image != nil {
			return stream.Msg().Image, all, nil
		}
		all = append(all, stream.Msg())
	}
	return nil, all, stream.Err()
}

func TestContainerImages(t *testing.T) {
	r := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer r.Close()
	reference := strings.TrimPrefix(r.URL, "http://") + "/me/app:1"
	ref, err := name.ParseReference(reference)
	if err != nil {
		t.Fatal(err)
	}
	if err := remote.Write(ref, containerImage(t, "app", "one")); err != nil {
		t.Fatal(err)
	}

	a := &rpctest.Node{}
	dir := t.TempDir()
	kernels := 0
	a.Containers = &api.Containers{Puller: &oci.Puller{Registries: []string{"127.0.0.1"}}, Dir: dir, Kernel: func(_ context.Context, _ string, wanted func(version, agent string) bool) (*hostkernel.Packed, error) {
		if !wanted("6.1", strings.Repeat("a", 64)) {
			return nil, nil
		}
		kernels++
		return &hostkernel.Packed{Version: "6.1", Kernel: fileWith(t, "kernel"), Initrd: fileWith(t, "initrd"), Agent: strings.Repeat("a", 64)}, nil
	}}
	rpctest.StartCluster(t, rpctest.NoTLS, a)
	c := rpctest.Dial(t, nil, a)

	image, progress, err := pullImage(t, c, &blixardv1.PullImageRequest{Reference: reference})
	if err != nil {
		t.Fatal(err)
	}
	if got := image.GetSpec().GetContainer(); !slices.Equal(got.GetReferences(), []string{reference}) || !slices.Equal(got.GetCommand(), []string{"/app"}) {
		t.Errorf("the image is %v", image)
	}
	if last := progress[len(progress)-1]; last.TotalBytes == 0 || last.DoneBytes != last.TotalBytes {
		t.Errorf("the last progress is %v", last)
	}
	if _, ok := a.Artifacts.Has(image.GetUid()); !ok {
		t.Error("the node does not store the image")
	}

	// An image that a VM uses can't be deleted.
	_, err = c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "app", Spec: &blixardv1.VMSpec{
		Source: &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{Reference: reference}}}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.API.Image.DeleteImage(t.Context(), &blixardv1.DeleteImageRequest{Name: reference}); connect.CodeOf(err) != connect.CodeFailedPrecondition || !strings.Contains(err.Error(), "app") {
		t.Errorf("an image in use: %v", err)
	}

	// The registry is asked again only on request. Another image then has the name.
	if err := remote.Write(ref, containerImage(t, "app", "two")); err != nil {
		t.Fatal(err)
	}
	if same, progress, err := pullImage(t, c, &blixardv1.PullImageRequest{Reference: reference}); err != nil || same.GetUid() != image.GetUid() || len(progress) > 0 {
		t.Errorf("an image that the cluster has: %v, %v", same, err)
	}
	if next, _, err := pullImage(t, c, &blixardv1.PullImageRequest{Reference: reference, Policy: blixardv1.PullPolicy_PULL_POLICY_ALWAYS}); err != nil || next.GetUid() == image.GetUid() {
		t.Errorf("the newest image: %v, %v", next, err)
	}
	if _, _, err := pullImage(t, c, &blixardv1.PullImageRequest{Reference: "other", Policy: blixardv1.PullPolicy_PULL_POLICY_NEVER}); connect.CodeOf(err) != connect.CodeNotFound {
		t.Errorf("an image that may not be pulled: %v", err)
	}
	if kernels != 1 {
		t.Errorf("the kernel was stored %d times", kernels)
	}

	// An archive has a name of its own.
	tag, err := name.NewTag("me/other:2")
	if err != nil {
		t.Fatal(err)
	}
	var archive bytes.Buffer
	if err := tarball.Write(tag, containerImage(t, "app", "three"), &archive); err != nil {
		t.Fatal(err)
	}
	load := func(data []byte) (*blixardv1.Image, error) {
		stream, err := c.API.Image.ImportImage(t.Context())
		if err != nil {
			return nil, err
		}
		_ = stream.Send(&blixardv1.ImportImageRequest{Part: &blixardv1.ImportImageRequest_Header{Header: &blixardv1.ImportImageHeader{}}})
		_ = stream.Send(&blixardv1.ImportImageRequest{Part: &blixardv1.ImportImageRequest_Data{Data: data}})
		r, err := stream.CloseAndReceive()
		if err != nil {
			return nil, err
		}
		return r.Images[0], nil
	}
	if image, err := load(archive.Bytes()); err != nil || !slices.Equal(image.GetSpec().GetContainer().GetReferences(), []string{"me/other:2"}) {
		t.Errorf("an archive: %v, %v", image, err)
	}
	if _, err := load([]byte("no archive")); connect.CodeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("no archive: %v", err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("files are left: %v, %v", left, err)
	}
}

// fileWith returns an open file with a content.
func fileWith(t *testing.T, content string) *os.File {
	file, err := os.CreateTemp(t.TempDir(), "")
	if err == nil {
		_, err = file.WriteString(content)
	}
	if err != nil {
		t.Error(err)
	}
	return file
}

// A server without Containers stands for one on arm64.
func TestServerWithoutKernelPassesImagesOn(t *testing.T) {
	r := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer r.Close()
	reference := pushImage(t, r.Listener.Addr().String()+"/app:1", "one")

	vote := &rpctest.Node{}
	converter := &rpctest.Node{Containers: containersWithKernel(t)}
	rpctest.StartCluster(t, rpctest.NoTLS, vote, converter)
	rpctest.StartReplicator(t, vote)

	image, progress, err := pullImage(t, rpctest.Dial(t, nil, vote), &blixardv1.PullImageRequest{Reference: reference})
	if err != nil || len(progress) == 0 {
		t.Fatalf("the pull has sent %d steps, and ended with %v", len(progress), err)
	}
	if _, ok := converter.Artifacts.Has(image.GetUid()); !ok {
		t.Error("the other server does not store the image")
	}
}

func TestImagesAreRefusedIfNoServerHasAKernel(t *testing.T) {
	first := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, first, &rpctest.Node{})

	_, _, err := pullImage(t, rpctest.Dial(t, nil, first), &blixardv1.PullImageRequest{Reference: "app"})
	if connect.CodeOf(err) != connect.CodeFailedPrecondition || !strings.Contains(err.Error(), "a server on x86-64") {
		t.Errorf("the error is %v", err)
	}
}

// pushImage writes an image with some data to a registry, and returns the reference.
func pushImage(t *testing.T, reference, data string) string {
	t.Helper()
	ref, err := name.ParseReference(reference)
	if err != nil {
		t.Fatal(err)
	}
	if err := remote.Write(ref, containerImage(t, "app", data)); err != nil {
		t.Fatal(err)
	}
	return reference
}

// containersWithKernel returns the configuration of a server that has a kernel, and may pull from the loopback.
func containersWithKernel(t *testing.T) *api.Containers {
	agent := strings.Repeat("a", 64)
	return &api.Containers{
		Puller: &oci.Puller{Registries: []string{"127.0.0.1"}},
		Dir:    t.TempDir(),
		Kernel: func(_ context.Context, _ string, wanted func(version, agent string) bool) (*hostkernel.Packed, error) {
			if !wanted("6.1", agent) {
				return nil, nil
			}
			return &hostkernel.Packed{Version: "6.1", Kernel: fileWith(t, "kernel"), Initrd: fileWith(t, "initrd"), Agent: agent}, nil
		},
	}
}

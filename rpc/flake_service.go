package rpc

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/resource"
)

// NixHost is what a host with Nix does for other nodes, besides Closures.
type NixHost interface {
	// EvaluateFlake returns the VMs of a flake. The nodes at the addresses have it, if it is packed.
	EvaluateFlake(ctx context.Context, flake *logv1.Flake, addresses []string) ([]*blixardv1.EvaluateFlakeResponse, error)
	// ExportDirectory writes the directory of a VM that has stopped for an offline move.
	ExportDirectory(ctx context.Context, uid string, migration uint64, w io.Writer) error
}

const (
	// evaluatePath returns an Error, which is empty after a success, and then each EvaluateFlakeResponse.
	evaluatePath  = "/blixard.internal/v1/evaluate"
	directoryPath = "/blixard.internal/v1/directory"
	// packedFlakePath stores the body as an artifact.
	packedFlakePath = "/blixard.internal/v1/packed-flake"

	maxEvaluationBytes = 256 << 20
)

// flakeService is FlakeService of the public API.
type flakeService struct{ *Server }

func (s flakeService) EvaluateFlake(ctx context.Context, req *blixardv1.EvaluateFlakeRequest, stream *connect.ServerStream[blixardv1.EvaluateFlakeResponse]) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var results []*blixardv1.EvaluateFlakeResponse
	done := make(chan error, 1)
	go func() {
		var err error
		results, err = s.evaluateOnHost(ctx, req)
		done <- err
	}()
	for {
		if err := stream.Send(&blixardv1.EvaluateFlakeResponse{}); err != nil {
			return err
		}
		select {
		case <-time.After(logsBeat):
		case <-s.stopping.Done():
			return apierr.Wire(s.stoppingError(), "")
		case err := <-done:
			for i := 0; err == nil && i < len(results); i++ {
				err = stream.Send(results[i])
			}
			return apierr.Wire(err, "")
		}
	}
}

func checkFlake(f *logv1.Flake) error {
	return refusalError(vmspec.ValidateVM("a", &logv1.VMSpec{Source: &logv1.VMSpec_Flake{Flake: f}}))
}

func (s *Server) evaluateOnHost(ctx context.Context, m *blixardv1.EvaluateFlakeRequest) ([]*blixardv1.EvaluateFlakeResponse, error) {
	spec, refusal := resource.SpecRecord(&blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{From: m.Flake.GetFrom(), Attribute: m.Flake.GetAttribute()}}}, false)
	if refusal != nil {
		return nil, refusalError(refusal)
	}
	flake := spec.GetFlake()
	if err := checkFlake(flake); err != nil {
		return nil, err
	}
	view, err := s.readState(ctx, false)
	if err != nil {
		return nil, err
	}
	var addresses []string
	for _, id := range view.Artifact(flake.GetPacked().GetDigest()).GetNodes() {
		if n := view.Node(id); n != nil {
			addresses = append(addresses, n.Address)
		}
	}
	switch host := chooseEvaluator(view, m.Require); {
	case host == nil:
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", "the flake can't be evaluated, because no responding host has Nix",
			"install Nix on a host, and restart its daemon with --allow nix; 'blixard node list' shows the hosts")
	case host.Id == s.cfg.Backend.Status().Identity.ID:
		results, refusal := s.evaluateHere(ctx, flake, addresses)
		return results, refusalError(refusal)
	default:
		return s.evaluateAt(ctx, host, flake, addresses)
	}
}

// chooseEvaluator returns a responding host with Nix, or nil. The same host is chosen each time,
// because it has downloaded the inputs.
func chooseEvaluator(view *cluster.State, labels map[string]string) (best *logv1.Node) {
	rank := func(n *logv1.Node) int {
		switch h := n.GetHost(); {
		case !h.GetFacts().GetNix() || h.Suspect || h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE:
			return 0
		case !matchesLabels(cluster.LabelsOf(n), labels):
			return 1
		case n.Cordoned:
			return 2
		}
		return 3
	}
	view.Nodes(func(n *logv1.Node) bool {
		if rank(n) > rank(best) {
			best = n
		}
		return true
	})
	return best
}

func (s *Server) evaluateHere(ctx context.Context, flake *logv1.Flake, addresses []string) ([]*blixardv1.EvaluateFlakeResponse, *logv1.Error) {
	results, err := s.cfg.NixHost.EvaluateFlake(ctx, flake, addresses)
	if err != nil {
		return nil, &logv1.Error{Code: logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, Message: strings.ToValidUTF8(err.Error(), "?"),
			Advice: fmt.Sprintf("correct the flake; if the host %s can't read an input, use 'blixard deploy --build-here'", s.cfg.Backend.Status().Identity.Name)}
	}
	return results, nil
}

func (s *Server) evaluateAt(ctx context.Context, host *logv1.Node, flake *logv1.Flake, addresses []string) (results []*blixardv1.EvaluateFlakeResponse, err error) {
	if packed := flake.GetPacked(); len(addresses) > 0 && !cluster.IsServer(host) {
		if err := s.sendPackedFlake(ctx, host, packed); err != nil {
			return nil, err
		}
	}
	frames, err := s.Fetcher().openFrames(ctx, host.Address, evaluatePath, url.Values{"flake": {string(logv1.Encode(flake))}, "address": addresses}, "the evaluated flake")
	if err != nil {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "", err.Error(), "try again; 'blixard node get "+host.Name+"' shows the host")
	}
	defer frames.Close()
	// A list that ended early would let a deploy prune VMs, so the limit is an error.
	r, refusal := bufio.NewReader(http.MaxBytesReader(nil, frames, maxEvaluationBytes)), &logv1.Error{}
	if err := protodelim.UnmarshalFrom(r, refusal); err != nil {
		return nil, err
	}
	if refusal.Code != 0 {
		return nil, refusalError(refusal)
	}
	for {
		result := &blixardv1.EvaluateFlakeResponse{}
		switch err := protodelim.UnmarshalFrom(r, result); {
		case err == io.EOF:
			return results, nil
		case err != nil:
			return nil, err
		}
		results = append(results, result)
	}
}

// sendPackedFlake copies a flake to the host that evaluates it. The host may not fetch it, because no VM needs it yet.
func (s *Server) sendPackedFlake(ctx context.Context, host *logv1.Node, packed *logv1.Artifact) error {
	out, in := io.Pipe()
	defer out.Close()
	go func() {
		in.CloseWithError(imageService{s}.sendImage(ctx, &blixardv1.DownloadImageRequest{Name: packed.Digest}, func(b []byte) error {
			_, err := in.Write(b)
			return err
		}))
	}()
	resp, err := s.askHost(ctx, http.MethodPost, host, packedFlakePath, url.Values{"digest": {packed.Digest}, "size": {strconv.FormatUint(packed.Size, 10)}}, out)
	if err != nil {
		return err
	}
	return resp.Body.Close()
}

func (s *Server) receivePackedFlake(w http.ResponseWriter, r *http.Request) {
	digest := r.URL.Query().Get("digest")
	size, _ := strconv.ParseUint(r.URL.Query().Get("size"), 10, 64)
	err := refusalError(vmspec.ValidateDigest("digest", digest))
	if err == nil {
		err = s.cfg.Blobs.Put(r.Context(), r.Body, digest, size)
	}
	io.Copy(io.Discard, r.Body) // Put does not read an existing artifact
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

func (s *Server) serveEvaluation(w http.ResponseWriter, r *http.Request) {
	s.serveFrames(w, r, func(ctx context.Context, w io.Writer) error {
		flake := &logv1.Flake{}
		if err := proto.Unmarshal([]byte(r.URL.Query().Get("flake")), flake); err != nil {
			return err
		}
		if err := checkFlake(flake); err != nil {
			return err
		}
		results, refusal := s.evaluateHere(ctx, flake, r.URL.Query()["address"])
		_, err := protodelim.MarshalTo(w, refusal)
		for i := 0; err == nil && i < len(results); i++ {
			_, err = protodelim.MarshalTo(w, results[i])
		}
		return err
	})
}

func (s *Server) serveDirectory(w http.ResponseWriter, r *http.Request) {
	uid := r.URL.Query().Get("uid")
	migration, _ := strconv.ParseUint(r.URL.Query().Get("migration"), 10, 64)
	s.serveFrames(w, r, func(ctx context.Context, w io.Writer) error {
		return s.cfg.NixHost.ExportDirectory(ctx, uid, migration, w)
	})
}

// Directory opens the stream of NixHost.ExportDirectory at another host.
func (f *Fetcher) Directory(ctx context.Context, address, uid string, migration uint64) (io.ReadCloser, error) {
	return f.openFrames(ctx, address, directoryPath, url.Values{"uid": {uid}, "migration": {strconv.FormatUint(migration, 10)}}, "the VM's directory")
}

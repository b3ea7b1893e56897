package storage

import (
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ImagesCmd is 'blixard images'.
type ImagesCmd struct {
	Name    string   `arg:"" optional:"" help:"Only images with this repository and tag. * matches any text." predictor:"image"`
	Quiet   bool     `short:"q" help:"Print only the ids."`
	Filter  []string `short:"f" sep:"none" placeholder:"KEY=VALUE" help:"Only images with this reference, or dangling=true. Repeatable."`
	Format  string   `placeholder:"TEMPLATE" help:"Go template with Docker's fields, such as '{{.Repository}}:{{.Tag}}', or json."`
	Digests bool     `help:"Show the digests of the registry."`
	NoTrunc bool     `help:"Do not shorten ids."`
	All     bool     `short:"a" hidden:"" help:"Blixard has no intermediate images."`
}

func (c *ImagesCmd) Run(s *session.Session) error {
	format := c.Format
	if c.Quiet || s.Format == output.FormatName {
		format = "{{.ID}}"
	} else if format == "" || format == "table" {
		format = "table {{.Repository}}\t{{.Tag}}\t" + map[bool]string{true: "{{.Digest}}\t"}[c.Digests] + "{{.ID}}\t{{.CreatedSince}}\t{{.Size}}"
	}
	template, err := docker.ParseTemplate(format)
	if err != nil {
		return err
	}
	all, err := s.ListImages(false)
	if err != nil {
		return err
	}
	if c.Name != "" {
		c.Filter = append(c.Filter, "reference="+c.Name)
	}
	if _, err := docker.ImageFilters.Filter(nil, c.Filter); err != nil {
		return err
	}
	slices.SortStableFunc(all.Images, func(a, b *blixardv1.Image) int { return b.CreateTime.AsTime().Compare(a.CreateTime.AsTime()) })
	var rows []docker.ImageRow
	all.Images = slices.DeleteFunc(all.Images, func(i *blixardv1.Image) bool {
		matching, _ := docker.ImageFilters.Filter(docker.ImageRows(i, c.NoTrunc), c.Filter)
		rows = append(rows, matching...)
		return len(matching) == 0
	})
	if s.Format.IsData() {
		return s.PrintData(all)
	}
	return docker.Print(s.Out, template, docker.ImageHead, rows)
}

// TagCmd is 'blixard tag'.
type TagCmd struct {
	Source string `arg:"" help:"Name or id of a container image." predictor:"image"`
	Target string `arg:"" help:"New name, such as app:2."`
}

func (c *TagCmd) Run(s *session.Session) error {
	image, err := s.GetImage(c.Source)
	if err != nil {
		return err
	}
	return s.RunChange(func(id string) error {
		r, err := s.API.Image.NameImage(s.Context(), &blixardv1.NameImageRequest{RequestId: id, Uid: image.Uid, Reference: c.Target})
		if err != nil {
			return err
		}
		return s.PrintText(r, c.Target, "")
	})
}

// RmiCmd is 'blixard rmi'.
type RmiCmd struct {
	Names []string `arg:"" name:"name" help:"Names or ids of images." predictor:"image"`
	Force bool     `short:"f" help:"Ignore missing images. An image that a VM uses is still refused."`
}

func (c *RmiCmd) Run(s *session.Session) error {
	return s.ChangeEach(c.Names, func(name string) error {
		before, err := s.GetImage(name)
		if c.Force && connect.CodeOf(err) == connect.CodeNotFound {
			return nil
		} else if err != nil {
			return err
		}
		untagged := imageNames(before)
		if session.IsImageID(name) && strings.HasPrefix(before.Uid, name) {
			name = "sha256:" + before.Uid
		}
		return s.RunChange(func(id string) error {
			after, err := s.API.Image.DeleteImage(s.Context(), &blixardv1.DeleteImageRequest{RequestId: id, Name: name})
			if err != nil {
				return err
			}
			text := "Deleted: sha256:" + after.Uid + "\n"
			if kept := imageNames(after); len(kept) < len(untagged) {
				text = ""
				untagged = slices.DeleteFunc(untagged, func(n string) bool { return slices.Contains(kept, n) })
			}
			for _, n := range slices.Backward(untagged) {
				text = "Untagged: " + n + "\n" + text
			}
			return s.PrintText(after, name, text)
		})
	})
}

type volumeInspectCmd struct {
	Names  []string `arg:"" name:"name" help:"Names of volumes." predictor:"volume"`
	Format string   `short:"f" placeholder:"TEMPLATE" help:"Go template with Docker's fields (default: JSON)."`
}

func (c *volumeInspectCmd) Run(s *session.Session) error {
	return docker.Inspect(s, c.Names, c.Format, func(name string) (any, error) { return docker.InspectVolume(s, name) })
}

type volumePruneCmd struct {
	All    bool     `short:"a" help:"Also delete named volumes. Lists them and asks first."`
	Force  bool     `short:"f" help:"Do not ask."`
	Filter []string `sep:"none" placeholder:"KEY=VALUE" help:"Only volumes with this name or label. Repeatable."`
}

func (c *volumePruneCmd) Run(s *session.Session) error {
	all, err := s.ListVolumes(false)
	if err != nil {
		return err
	}
	isKept := func(v *blixardv1.Volume) bool {
		return !v.Unnamed && !c.All || len(v.Status.Users) > 0 || v.Status.Phase == blixardv1.VolumePhase_VOLUME_PHASE_DELETING
	}
	unused, err := docker.VolumeFilters.Filter(slices.DeleteFunc(all.Volumes, isKept), c.Filter)
	if err != nil || len(unused) == 0 {
		return err
	}
	s.Yes = s.Yes || c.Force
	if named := slices.DeleteFunc(slices.Clone(unused), (*blixardv1.Volume).GetUnnamed); len(named) > 0 {
		err = s.RequireConsent("Delete these named volumes, all unused unnamed ones, and their content?", session.Names(named))
	} else {
		err = s.Confirm("Delete " + output.Count(len(unused), "unnamed volume") + " that no VM uses?")
	}
	if err != nil {
		return err
	}
	uids := map[string]string{} // a name may pass to another volume during the question
	for _, v := range unused {
		uids[v.Name] = v.Uid
	}
	return deleteVolumes(s, session.Names(unused), uids, true)
}

package main

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (c *ImagePushCmd) Run(g *Globals, t *terminal, s *session) error {
	f, err := openRegular(c.File)
	if err != nil {
		return &failure.Failure{Code: failure.ExitUsage, What: "cannot push " + c.File, Why: err.Error(), Next: "use a readable file, such as a kernel, an initrd or a disk image"}
	}
	defer f.Close()
	name := cmp.Or(c.Name, filepath.Base(c.File))
	if refused := vmspec.ValidateImageName(name); refused != nil && c.Name == "" {
		f := failure.Usagef("%s is not a valid image name: %s", name, refused.GetMessage())
		f.Next = fmt.Sprintf("choose a name: blixard image push %s NAME; %s", c.File, refused.GetAdvice())
		return f
	}
	before, err := s.listImages(false)
	if err != nil {
		return err
	}
	a, _, err := uploadImage(s.ctx, s.Client, t, f, name)
	if err != nil {
		return fmt.Errorf("cannot push %s: %w", c.File, err)
	}
	for _, b := range before.GetImages() {
		t.noteRename(b, a)
	}
	return s.printResult(g, a, func() table { return imageTable([]*blixardv1.Image{a}, time.Now()) })
}

// noteRename prints a note if a push has renamed the image before, or has given its name to another
// image. An image has one name, and names are unique.
func (t *terminal) noteRename(before, after *blixardv1.Image) {
	same := before.GetUid() == after.GetUid()
	switch {
	case before.GetName() == "" || same == (before.GetName() == after.GetName()):
	case same:
		fmt.Fprintf(t.err, "note: this image was called %s before; the name %s is free now\n", before.GetName(), before.GetName())
	case before.GetName() == after.GetName():
		fmt.Fprintf(t.err, "note: %s was sha256:%s before; existing VMs keep using that\n", before.GetName(), before.GetUid())
	}
}

func (c *ImageListCmd) Run(g *Globals, s *session) error {
	all, err := s.listImages(c.Stale)
	if err != nil {
		return err
	}
	return s.printResult(g, all, func() table { return imageTable(all.GetImages(), time.Now()) })
}

func (s *session) listImages(stale bool) (*blixardv1.ListImagesResponse, error) {
	return fetchAllPages(func(token string) (*blixardv1.ListImagesResponse, error) {
		return s.API.Image.ListImages(s.ctx, &blixardv1.ListImagesRequest{PageToken: token, Stale: stale})
	})
}

func imageTable(images []*blixardv1.Image, now time.Time) table {
	t := table{head: []string{"NAME", "DIGEST", "SIZE", "NODES", "USED BY", "AGE"}}
	for _, a := range images {
		id := "sha256:" + a.GetUid()
		names := strings.Join(imageNames(a), ", ")
		t.names = append(t.names, cmp.Or(a.GetName(), id))
		t.rows = append(t.rows, []string{names, id, bytesText(a.GetSpec().GetSizeBytes()),
			fmt.Sprint(len(a.GetStatus().GetNodes())), imageUsersText(a.GetStatus()), ageText(a.GetCreateTime(), now)})
	}
	return t
}

func imageUsersText(status *blixardv1.ImageStatus) string {
	const shown = 3
	switch vms := status.GetVms(); {
	case len(vms) > shown:
		return strings.Join(vms[:shown], ",") + ",..."
	case len(vms) == 0 && status.GetUseCount() > 0:
		return "(cluster)" // a guest kernel, or a file of a snapshot or of the pins
	default:
		return strings.Join(vms, ",")
	}
}

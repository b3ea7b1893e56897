package cluster

import (
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const imageWeek = 7 * 24 * time.Hour

func namedByUser(reference string) *logv1.ContainerConfig {
	return &logv1.ContainerConfig{References: []string{reference}, Command: []string{"/app"}}
}

func namedByDeploy(reference string) *logv1.ContainerConfig {
	config := namedByUser(reference)
	config.DeployedReferences = config.References
	return config
}

// hasImageAfter lets time pass, collects, and reports whether the cluster still has an image.
func (s *scene) hasImageAfter(passed time.Duration, name string) bool {
	s.now += uint64(passed)
	s.apply(&logv1.PruneArtifactsOp{})
	return s.Image(name) != nil
}

func TestOnlyImagesThatNoUserHasNamedExpire(t *testing.T) {
	for name, c := range map[string]struct {
		configs []*logv1.ContainerConfig
		isKept  bool
	}{
		"an image that a deploy pulled expires":               {[]*logv1.ContainerConfig{namedByDeploy("app:1")}, false},
		"an image with two names from deploys expires":        {[]*logv1.ContainerConfig{namedByDeploy("app:1"), namedByDeploy("app:current")}, false},
		"an image that a user pulled is kept":                 {[]*logv1.ContainerConfig{namedByUser("app:1")}, true},
		"an image that a user pulled before a deploy is kept": {[]*logv1.ContainerConfig{namedByUser("app:1"), namedByDeploy("app:1")}, true},
		"an image that a user pulled after a deploy is kept":  {[]*logv1.ContainerConfig{namedByDeploy("app:1"), namedByUser("app:1")}, true},
		"an image that a user tagged is kept":                 {[]*logv1.ContainerConfig{namedByDeploy("app:1"), namedByUser("app:good")}, true},
	} {
		t.Run(name, func(t *testing.T) {
			s := containerScene(t)
			for _, config := range c.configs {
				s.addImage("2", config)
			}
			wantRule(t, "the image is kept for a week", s.hasImageAfter(imageWeek-time.Minute, "app:1"), true)
			wantRule(t, "the image is kept for longer", s.hasImageAfter(2*time.Minute, "app:1"), c.isKept)
		})
	}
}

func TestImageExpiresAfterTheTagOfItsUserIsRemoved(t *testing.T) {
	s := containerScene(t)
	s.addImage("2", namedByDeploy("app:1"))
	s.addImage("2", namedByUser("app:good"))
	s.accept(&logv1.DeleteImageOp{Name: "app:good"})
	wantEqual(t, s.hasImageAfter(imageWeek+time.Minute, "app:1"), false)
}

func TestImageOfAVMDoesNotExpire(t *testing.T) {
	s := containerScene(t)
	s.addImage("2", namedByDeploy("app:1"))
	s.accept(createContainerCmd("app", &blixardv1.ContainerImage{Reference: "app:1"}))
	wantEqual(t, s.hasImageAfter(5*imageWeek, "app:1"), true)
}

func TestAnotherDeployOrPullRestartsTheWeekOfAnImage(t *testing.T) {
	s := containerScene(t)
	image := s.addImage("2", namedByDeploy("app:1"))
	almost := imageWeek - time.Minute

	s.hasImageAfter(almost, "app:1")
	s.accept(&logv1.AddContainerOp{Digest: image.Digest, Container: namedByDeploy("app:current")})
	wantRule(t, "a tag restarts the week", s.hasImageAfter(almost, "app:1"), true)
	s.addFile("2")
	wantRule(t, "an announcement restarts the week", s.hasImageAfter(almost, "app:1"), true)
}

func TestNothingIsCollectedDuringASession(t *testing.T) {
	s := containerScene(t)
	s.addImage("2", namedByDeploy("app:1"))
	s.now += uint64(imageWeek + time.Minute)
	upload := s.addFile("3")
	s.now += uint64(2 * time.Hour)

	deploy := s.accept(&logv1.SessionOp{Lock: "project/shop"}).GetSession().Id
	wantRule(t, "a collection is due", s.CollectDue(s.now), false)
	wantRule(t, "the image is kept", s.hasImageAfter(0, "app:1"), true)
	wantRule(t, "the upload is kept", s.Artifact(upload.Digest) != nil, true)

	s.accept(&logv1.SessionOp{Id: deploy, End: true})
	wantRule(t, "a collection is due afterwards", s.CollectDue(s.now), true)
	wantRule(t, "the image is kept afterwards", s.hasImageAfter(0, "app:1"), false)
}

func TestIdleLogRecordsTheTimeWhileAnImageWaitsForItsExpiry(t *testing.T) {
	s := newScene(t, "ant")
	s.addImage("2", namedByDeploy("app:1"))
	s.hasImageAfter(2*time.Hour, "app:1") // collects the other files of the scene
	wantRule(t, "an entry is due after the longest pause", s.CollectDue(s.now+expiryClockStep), false)
	wantRule(t, "an entry is due after a longer one", s.CollectDue(s.now+expiryClockStep+1), true)
}

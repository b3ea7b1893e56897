package record

import logv1 "github.com/blixard/blixard/proto/blixard/log/v1"

// ImageExpires reports whether an artifact is a container image that has all its names from deploys. It may be nil.
func ImageExpires(image *logv1.ArtifactRecord) bool {
	references := len(image.GetContainer().GetReferences())
	return image.GetName() == "" && references > 0 && len(image.Container.DeployedReferences) == references
}

"""The real image under Docker, and the chart under Kubernetes. `.ci/long containers` runs these tests."""

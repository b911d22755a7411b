package integration_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestPythonPackage_Careless(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	p := installPythonPackage(t)
	for _, adapter := range []string{"psycopg", "async-psycopg"} {
		check(t, adapter, p.application("careless.py", adapter), carelessClaims())
	}
	for _, adapter := range []string{"sqlalchemy", "async-sqlalchemy", "asyncpg", "scoped", "async-scoped"} {
		check(t, adapter, p.application("careless.py", adapter), carelessClaims("real rollbacks"))
	}
	django := p.django(python)
	django.prefix += "careless."
	check(t, "django", django, carelessClaims("direct", "background"))
}

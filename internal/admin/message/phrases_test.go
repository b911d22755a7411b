package message

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestAwait_ComparesOnlyPhrasesThatSQLReturns(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	const returnedSQL = `SELECT EXISTS (SELECT FROM pg_proc WHERE pronamespace = 'jetbox'::regnamespace AND strpos(prosrc, quote_literal($1::text)) > 0)`
	for _, phrase := range []string{itsTime, itsTurn, itsAnswer, itsRecord, itsHandler} {
		if !testenv.Value[bool](t, db, returnedSQL, phrase) {
			t.Errorf("no SQL function returns %q any more, so this kind of wait is not recognized", phrase)
		}
	}
}

-- Lets a test stop an unchanged example: the role alice waits at a gate while the test holds that gate's advisory lock.
CREATE ROLE alice LOGIN;
CREATE ROLE bob LOGIN;
GRANT SELECT, INSERT, UPDATE ON lockfence_fences, accounts, deposits TO alice, bob;

CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  IF current_user = 'alice' THEN
    PERFORM pg_advisory_xact_lock_shared(hashtext(TG_NAME));
  END IF;
  RETURN NULL;
EXCEPTION WHEN query_canceled THEN
  -- At this gate, a cancellation comes too late to stop the commit.
  IF TG_NAME = 'during_commit' THEN
    RETURN NULL;
  END IF;
  RAISE;
END $$;

-- These two fire before their statement locks any row.
CREATE TRIGGER before_fence BEFORE INSERT ON lockfence_fences FOR EACH STATEMENT EXECUTE FUNCTION gate();
CREATE TRIGGER before_write BEFORE UPDATE ON accounts FOR EACH STATEMENT EXECUTE FUNCTION gate();
CREATE CONSTRAINT TRIGGER before_commit AFTER UPDATE ON accounts INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION gate();
CREATE CONSTRAINT TRIGGER during_commit AFTER UPDATE ON accounts INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION gate();

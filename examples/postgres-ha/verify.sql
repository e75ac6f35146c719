-- A restore drill runs this file in the restored database `app`, and fails on any error. Add checks of your own data:
--   ASSERT (SELECT max(created_at) FROM orders) > now() - interval '2 days', 'the backup has no recent order';
ANALYZE;
DO $$ BEGIN
    ASSERT (SELECT sum(n_live_tup) FROM pg_stat_user_tables) > 0, 'the backup has no rows';
END $$;

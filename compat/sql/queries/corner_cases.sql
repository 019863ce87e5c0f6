set time_zone = 'UTC'
create table sink (id int primary key)
create table t (id int primary key, j json, k json, nothing text, ci varchar(9) collate utf8mb4_general_ci, b varbinary(9), v vector(1), blank text)
insert into t values (1, cast(cast('-01:02:03.55' as time(2)) as json), '{}', null, 'ab', x'A2E3', '[3e38]', '')
insert into t values (2, cast(timestamp'2024-02-29 04:05:06.75' as json), '{}', null, 'a', x'E4B880', '[1]', '1')
insert into t values (3, '"10:11:12.6"', '{}', null, 'A', x'61C3', '[-3e38]', ' ')
select /*+ limit_to_cop(), set_var(tidb_opt_projection_push_down = 0) */ /* project */ id from t order by cast(cast(j as time) as signed), id limit 9
select /*+ limit_to_cop(), set_var(tidb_opt_projection_push_down = 0) */ /* project */ id from t order by cast(cast(j as time) as double), id limit 9
select /*+ limit_to_cop(), set_var(tidb_opt_projection_push_down = 0) */ /* project */ id from t order by cast(cast(j as time) as decimal(20, 2)), id limit 9
select /*+ limit_to_cop(), set_var(tidb_opt_projection_push_down = 0) */ /* project */ id from t order by cast(cast(j as time) as char), id limit 9
select /*+ limit_to_cop(), set_var(tidb_opt_projection_push_down = 0) */ /* project */ id from t order by cast(cast(j as time(1)) as signed), id limit 9
select /*+ limit_to_cop(), set_var(tidb_opt_projection_push_down = 0) */ /* project */ id from t order by if(id > 0, cast(j as time), cast(timestamp'2024-02-29 01:02:03' as time)), id limit 9
select /*+ limit_to_cop(), set_var(tidb_opt_projection_push_down = 0) */ /* project */ id from t order by ci > cast(b as char character set latin1), id limit 9
select /*+ limit_to_cop(), set_var(tidb_opt_projection_push_down = 0) */ /* project */ id from t order by elt(1, ci, cast(b as char character set ascii)), id limit 9
select /*+ limit_to_cop(), set_var(tidb_opt_projection_push_down = 0) */ /* project */ id from t order by round(sin(vec_l2_distance(v, '[-3e38]')) * 2), id limit 9
select /*+ limit_to_cop(), set_var(tidb_opt_projection_push_down = 0) */ /* project */ id from t order by pow(vec_l1_distance(v, '[-3e38]'), 2), id limit 9
select /*+ limit_to_cop(), set_var(tidb_opt_projection_push_down = 0) */ /* project */ id from t order by pow(id - 2, 18446744073709551615), id limit 9
select id from t where nothing regexp 'a**'
select id from t where blank
replace into sink select id from t where blank
replace into sink select id from t where cast(k as time) = cast(j as time)

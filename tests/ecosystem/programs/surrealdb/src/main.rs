//! Runs SurrealDB on a cluster: creates, queries, atomically updates and deletes records.
//! `tests/ecosystem/tests/programs.rs` starts this program.

use surrealdb::Surreal;
use surrealdb::engine::local::TiKv;

type Failure = Box<dyn std::error::Error>;

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let pd = std::env::args().nth(1).ok_or("missing PD address")?;
    let db = Surreal::new::<TiKv>(pd.as_str()).await?;
    db.use_ns("shop").use_db("shop").await?;
    let fill = "DEFINE INDEX age ON person FIELDS age;
        FOR $number IN 0..200 { CREATE type::record('person', $number) SET name = <string> $number, age = $number % 50 };";
    db.query(fill).await?.check()?;

    let names = "SELECT VALUE name FROM person WHERE age = 7 ORDER BY name";
    let found: Vec<String> = db.query(names).await?.take(0)?;
    assert_eq!(found, ["107", "157", "57", "7"]);

    // A transaction applies all its updates or none.
    let swap = "BEGIN; UPDATE person:7 SET age = 99; UPDATE person:57 SET age = 99; COMMIT;";
    db.query(swap).await?.check()?;
    let fails = "BEGIN; UPDATE person:107 SET age = 99; THROW 'not so'; COMMIT;";
    assert!(db.query(fails).await?.check().is_err());
    let found: Vec<String> = db.query(names).await?.take(0)?;
    assert_eq!(found, ["107", "157"]);

    db.query("DELETE person WHERE age < 50").await?.check()?;
    let left: Vec<String> = db
        .query("SELECT VALUE name FROM person ORDER BY name")
        .await?
        .take(0)?;
    assert_eq!(left, ["57", "7"]);
    println!("all checks passed");
    Ok(())
}
